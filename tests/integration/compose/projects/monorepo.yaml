include: [files/database.yaml]
services:
  api:
    extends: {file: files/common.yaml, service: base}
    environment: {ROLE: api}
    depends_on: [db]
