# shellcheck shell=sh
# Answers one HTTP request with a file of the maker.
read -r _ path _
sed -n '/^.$/q'
echo "$path" >>/run/requests
file=/srv/maker/www$path status='200 OK'
[ -f "$file" ] || file=/dev/null status='404 Not Found'
printf 'HTTP/1.0 %s\r\nConnection: close\r\nContent-Length: %s\r\n\r\n' "$status" "$(wc -c <"$file")"
cat "$file"
