FROM debian-packages:12
COPY migrations.sql server /
CMD ["python3", "/server"]
