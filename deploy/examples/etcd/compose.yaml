# Three etcd members, with TLS between them and for their clients.
#
#   ./make-certificates.sh
#   shoal deploy
#   shoal exec etcd1 etcdctl put greeting hello

x-member: &member
  image: quay.io/coreos/etcd:v3.4.23
  restart: unless-stopped
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]  # passes once the member is part of a quorum
    interval: 10s
    retries: 6
    start_period: 1m

x-settings: &settings
  ETCD_DATA_DIR: /var/lib/etcd/data
  ETCD_INITIAL_CLUSTER: etcd1=https://etcd1:2380,etcd2=https://etcd2:2380,etcd3=https://etcd3:2380
  ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379
  ETCD_CLIENT_CERT_AUTH: "true"
  ETCD_TRUSTED_CA_FILE: /run/secrets/ca
  ETCD_CERT_FILE: /run/secrets/member
  ETCD_KEY_FILE: /run/secrets/member
  ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2380
  ETCD_PEER_CLIENT_CERT_AUTH: "true"
  ETCD_PEER_TRUSTED_CA_FILE: /run/secrets/ca
  ETCD_PEER_CERT_FILE: /run/secrets/member
  ETCD_PEER_KEY_FILE: /run/secrets/member
  ETCDCTL_ENDPOINTS: https://localhost:2379
  ETCDCTL_CACERT: /run/secrets/ca
  ETCDCTL_CERT: /run/secrets/member
  ETCDCTL_KEY: /run/secrets/member

services:
  etcd1:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: etcd1
      ETCD_ADVERTISE_CLIENT_URLS: https://etcd1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://etcd1:2380
    secrets: [ca, {source: etcd1, target: member}]
    volumes: [etcd1:/var/lib/etcd]

  etcd2:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: etcd2
      ETCD_ADVERTISE_CLIENT_URLS: https://etcd2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://etcd2:2380
    secrets: [ca, {source: etcd2, target: member}]
    volumes: [etcd2:/var/lib/etcd]

  etcd3:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: etcd3
      ETCD_ADVERTISE_CLIENT_URLS: https://etcd3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://etcd3:2380
    secrets: [ca, {source: etcd3, target: member}]
    volumes: [etcd3:/var/lib/etcd]

secrets:
  ca: {file: certs/ca.crt}
  etcd1: {file: certs/etcd1.pem}
  etcd2: {file: certs/etcd2.pem}
  etcd3: {file: certs/etcd3.pem}

volumes:
  etcd1:
  etcd2:
  etcd3:
