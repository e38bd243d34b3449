services:
  chrome:
    image: selenium/standalone-chrome:131.0
    platform: linux/amd64
    shm_size: 2gb
    security_opt: ["seccomp=./files/seccomp.json", "apparmor:unconfined"]
    cpu_shares: 512
    mem_reservation: 1g
