# A database of counters: reads a counter's name, adds one, and answers with its value.
read -r name
case $name in
ping) echo pong ;;
visits | jobs) echo >>"/data/$name" && wc -l <"/data/$name" ;;
esac
