services:
  proxy:
    image: nginx:1.27
    read_only: true
    tmpfs: [/var/cache/nginx, "/run:size=1m,mode=755"]
    volumes: ["./files/nginx.conf:/etc/nginx/conf.d/default.conf:ro"]
    ports: ["0.0.0.0:80:80", "[::]:80:80"]
