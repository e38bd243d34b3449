services:
  backup:
    image: restic/restic:0.17.3
    command: backup /data
    network_mode: none
    secrets: [restic]
    blkio_config:
      device_read_bps: [{path: /dev/sda, rate: 20mb}]
    deploy:
      mode: replicated-job
      labels: {shoal.job.schedule: 0 3 * * *}
secrets:
  restic: {external: true, name: restic-password}
