services:
  site:
    image: nginx:1.27
    volumes: ["./files/site:/usr/share/nginx/html:ro", "./files/nginx.conf:/etc/nginx/nginx.conf"]
