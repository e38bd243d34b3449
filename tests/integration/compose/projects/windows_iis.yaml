services:
  iis:
    image: mcr.microsoft.com/windows/servercore/iis
    platform: windows/amd64
    isolation: hyperv
    cpu_count: 2
    credential_spec: {file: web.json}
    volumes: [{type: npipe, source: '\\.\pipe\docker_engine', target: '\\.\pipe\docker_engine'}]
