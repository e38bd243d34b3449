# SeaweedFS, a file store. As in its own Compose file, no service mounts a volume: each keeps
# its data in the image's VOLUME /data, and stays with it once it has written there.
#
#   shoal deploy
#   curl -T notes.txt http://NODE:8888/documents/notes.txt
#
# The filer has no authentication, so publish its port only on a private network.

x-seaweedfs: &seaweedfs
  image: chrislusf/seaweedfs:4.18
  restart: unless-stopped

services:
  master:
    <<: *seaweedfs
    command: master -ip=master -ip.bind=0.0.0.0

  volume:
    <<: *seaweedfs
    command: volume -master=master:9333 -ip=volume -ip.bind=0.0.0.0 -port=8080
    depends_on: [master]

  filer:
    <<: *seaweedfs
    command: filer -master=master:9333 -ip=filer -ip.bind=0.0.0.0
    ports:
      - "8888:8888"
    depends_on: [master, volume]
