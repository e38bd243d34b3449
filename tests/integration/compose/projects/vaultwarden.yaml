services:
  vaultwarden:
    image: vaultwarden/server:1.32.0
    x-shoal-domain: vault.example.com
    ports: ["127.0.0.1:8000:80"]
    security_opt: ["no-new-privileges:true"]
    cap_drop: [ALL]
    pids_limit: 200
    volumes: ["vault:/data"]
volumes:
  vault: {external: true}
