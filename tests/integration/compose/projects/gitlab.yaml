services:
  gitlab:
    image: gitlab/gitlab-ce:17.5.0-ce.0
    hostname: gitlab.example.com
    shm_size: 256m
    environment:
      GITLAB_OMNIBUS_CONFIG: |
        external_url 'https://gitlab.example.com'
        puma['worker_processes'] = 2
    volumes: ["/srv/gitlab/data:/var/opt/gitlab"]
