services:
  vpn:
    image: qmcgaw/gluetun
    devices: [/dev/net/tun]
  downloader:
    image: linuxserver/qbittorrent
    network_mode: service:vpn
