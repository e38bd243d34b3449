services:
  homeassistant:
    image: ghcr.io/home-assistant/home-assistant:stable
    network_mode: host
    privileged: true
    ports: ["8123:8123"]
    devices: ["/dev/serial/by-id/usb-zigbee:/dev/ttyUSB0"]
    volumes: ["/run/dbus:/run/dbus:ro"]
