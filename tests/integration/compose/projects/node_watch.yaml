services:
  web:
    build: {context: files/app, args: {NODE_ENV: development}}
    init: true
    tty: true
    stdin_open: true
    ports: ["3000:3000", "127.0.0.1:9229:9229"]
    volumes: [/app/node_modules]
    develop:
      watch: [{action: sync, path: files/app, target: /app}]
