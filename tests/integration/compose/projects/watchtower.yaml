services:
  watchtower:
    image: containrrr/watchtower
    network_mode: bridge
    environment:
      WATCHTOWER_NOTIFICATION_TEMPLATE: "{{range .}}{{.Message}}{{end}}"
      HTTP_PROXY:
