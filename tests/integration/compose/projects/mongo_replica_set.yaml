services:
  mongo:
    image: mongo:8
    command: [--replSet, rs0]
    post_start:
      - command: sh -c 'until mongosh --eval "rs.initiate()"; do sleep 1; done'
    pre_stop:
      - {command: [mongosh, --eval, rs.stepDown()], user: mongodb, environment: [HOME=/tmp]}
