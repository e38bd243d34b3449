services:
  keycloak:
    image: quay.io/keycloak/keycloak:26.0
    enviroment: {KC_DB: postgres}
    x-shoal-domains: login.example.com
    restart: unless_stopped
    depends_on: [postgress]
    deploy: {replica: 2}
  postgres:
    image: postgres:17
    cap_add: [NET_ADMN]
volume:
  data:
