services:
  chat:
    image: example/chat
    models: [llm]
    use_api_socket: true
  database:
    provider: {type: cloud, options: {size: small}}
models:
  llm: {model: ai/smollm2}
