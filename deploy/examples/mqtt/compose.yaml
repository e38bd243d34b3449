# Mosquitto, which keeps retained messages and the sessions of clients that are offline.
#
#   shoal secret set mqtt_password
#   shoal deploy
#   mosquitto_pub -h NODE -u home -P PASSWORD -q 1 -r -t kitchen/temperature -m 21

services:
  mosquitto:
    image: eclipse-mosquitto:2
    restart: unless-stopped
    command:
      - sh
      - -ec
      - |
        mosquitto_passwd -b -c /mosquitto/passwords home "$$(cat /run/secrets/mqtt_password)"
        chown mosquitto:mosquitto /mosquitto/passwords
        exec mosquitto -c /mosquitto/config/mosquitto.conf
    ports:
      - "1883:1883"
    volumes:
      - ./mosquitto.conf:/mosquitto/config/mosquitto.conf:ro
      - data:/mosquitto/data
    secrets:
      - mqtt_password
    healthcheck:
      test: mosquitto_sub -u home -P "$$(cat /run/secrets/mqtt_password)" -t health -E
      interval: 30s
      start_period: 30s

volumes:
  data:
