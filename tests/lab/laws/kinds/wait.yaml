prepare: keep_running web python3 -m http.server -b 127.0.0.1 -d /srv 8000
defaults:
  before: until curl -so /dev/null 127.0.0.1:8000; do sleep 0.3; done
  beside: {file: [{path: /srv/after, content: ran, after: 'wait[it]'}]}
  judge: cat /srv/after 2>/dev/null || echo blocked
  expect: failure
  prints: blocked
  except:
    transitions: &nothing It changes nothing.
    damage: *nothing
    absent: *nothing
    pruning: *nothing
    links: It only tests whether its path exists.
    interruption: *nothing
cases:
- name: an open port
  declare: {port: 8000, interval: 3600}
  expect: change
  changes: ['file[/srv/after]']
  prints: ran
  spellings: [{host: 127.0.0.1}, {port: null, url: 'http://127.0.0.1:8000/none', status: 404}]
- name: a page that is missing
  declare: {url: 'http://127.0.0.1:8000/none', timeout: 0}
  run_says: the server answered 404
- name: a link to nothing
  before: ln -s none /srv/link
  declare: {path: /srv/link, timeout: 0}
  run_says: not ready
- name: a command that hangs
  declare: {command: sleep 600, attempt_timeout: 0.2, timeout: 0}
  run_says: not ready
