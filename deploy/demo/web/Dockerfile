FROM busybox
COPY --chmod=755 page.sh /site/cgi-bin/index.cgi
EXPOSE 8000
CMD ["httpd", "-f", "-vv", "-p", "8000", "-h", "/site"]
