services:
  ollama:
    image: ollama/ollama
    pull_policy: always
    runtime: nvidia
    ipc: host
    deploy:
      resources:
        reservations:
          devices: [{driver: nvidia, count: 1, capabilities: [gpu]}]
