x-common: &common
  image: apache/airflow:2.10.3
  user: "${AIRFLOW_UID:-50000}:0"
  restart: always
services:
  init:
    <<: *common
    command: db migrate
  scheduler:
    <<: *common
    command: scheduler
    depends_on:
      init: {condition: service_completed_successfully, restart: true}
      flower: {condition: service_started, required: false}
  flower:
    <<: *common
    profiles: [flower]
