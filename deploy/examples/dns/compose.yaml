# BIND as the name server of two zones: one from a file, and one that takes signed updates.
#
#   tsig-keygen update > ~/update.key
#   shoal secret set update_key --file ~/update.key
#   shoal deploy
#   dig @NODE www.example.test

services:
  bind:
    image: internetsystemsconsortium/bind9:9.18
    restart: unless-stopped
    command: -g -c /etc/bind/named.conf
    ports:
      - "53:53/udp"
      - "53:53/tcp"
    volumes:
      - ./config:/etc/bind:ro
      - zones:/var/lib/bind
    secrets:
      - update_key
    depends_on:
      first-zone:
        condition: service_completed_successfully
    healthcheck:
      test: dig @127.0.0.1 +short example.test SOA | grep -q hostmaster
      interval: 10s
      start_period: 30s

  # BIND rewrites a zone that takes updates, so that zone starts as a copy in the volume.
  first-zone:
    image: internetsystemsconsortium/bind9:9.18
    user: bind
    entrypoint: cp -n /etc/bind/dyn.example.test.zone /var/lib/bind/
    volumes:
      - ./config:/etc/bind:ro
      - zones:/var/lib/bind

volumes:
  zones:
