services:
  minio:
    image: minio/minio
    command: server /data --console-address ":9001"
    ports: ["9000-9001:9000-9001"]
  buckets:
    image: minio/mc
    restart: "no"
    entrypoint: ""
    command: mc mb local/uploads
    depends_on: [minio]
