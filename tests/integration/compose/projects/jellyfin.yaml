services:
  jellyfin:
    image: jellyfin/jellyfin:10
    user: 1000:1000
    group_add: [109]
    devices: ["/dev/dri:/dev/dri"]
    volumes:
      - {type: volume, source: media, target: /media, read_only: true, volume: {nocopy: true, subpath: films}}
      - {type: bind, source: /srv/cache, target: /cache, bind: {create_host_path: true}}
volumes:
  media:
    driver_opts: {type: nfs, o: "addr=192.168.1.5,nfsvers=4", device: ":/media"}
