"""Time every everyday command and dashboard page, beside a peer or a physical limit.

small  one node, with one app of three containers, 200 files and 900 lines of logs
large  three nodes and 100 apps. One app has 200,000 files, and a week of logs with a line
       each second. Docker runs the same apps on one host

Commands use the manager's socket, and OpenSSH with a round trip of 50 ms. Over SSH, every
version is reached through the `shoal dial-stdio` of this checkout. A time is the fastest of
the rounds, but a command that changes something runs once. The table, on standard error, is
sorted by the seconds that an owner loses to the peer in a week; `commands.py` and `pages.py`
have the assumed uses. A deploy includes its monitor period of 5 s, which Compose lacks. Needs
an idle machine.
"""
