services:
  ghost:
    image: ghost:5-alpine
    restart: unless-stopped
    x-shoal-domain: [Blog.example.com, www.example.com/blog]
    expose: ["2368"]
    environment: [url=https://blog.example.com, database__client=sqlite3]
    volumes: ["content:/var/lib/ghost/content"]
volumes: {content: }
