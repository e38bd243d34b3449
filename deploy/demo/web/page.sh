#!/bin/sh
printf 'Content-Type: text/html; charset=utf-8\r\n\r\n'
cat <<END
<!doctype html>
<title>Shoal demo</title>
<meta name="color-scheme" content="light dark">
<body style="font: 1.2rem/1.5 system-ui; max-width: 36rem; margin: 15vh auto; padding: 1rem">
<h1>$GREETING from Shoal</h1>
<p>This is visit $(echo visits | nc database 7000), served by container $(hostname).
<p>Change <code>deploy/demo/web/page.sh</code> and run <code>shoal deploy</code> in
<code>deploy/demo</code>. The count is in a volume, so it stays.
END
