version: "2"
services:
  proxy:
    image: nginxproxy/nginx-proxy:1.6
    container_name: nginx-proxy
    volumes: ["certs:/etc/nginx/certs:ro", "html:/usr/share/nginx/html"]
  acme:
    image: nginxproxy/acme-companion:2.4
    volumes_from: [proxy]
    volumes: ["certs:/etc/nginx/certs:rw"]
volumes: {certs: , html: }
