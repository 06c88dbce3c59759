packages: [nano, vim-tiny]
defaults:
  not_on: {red-hat-9: The kind needs dpkg.}
  declare: {name: editor, path: /usr/bin/vim.tiny}
  judge: readlink -f /usr/bin/editor; update-alternatives --query editor | grep Status; update-alternatives --list editor | wc -l
  prints: '/usr/bin/vim.tiny Status: manual 2'
  tools: [update-alternatives]
  except: {absent: A group always has a choice.}
cases:
- name: another editor
  spellings: [{path: /bin/vim.tiny}]
  kept: update-alternatives --get-selections | grep -v ^editor
  # The package has registered it as /bin/nano.
  states: [{declare: {path: /usr/bin/nano, link: /usr/bin/editor}, prints: '/usr/bin/nano Status: manual 2'}]
  damages: [update-alternatives --auto editor, ln -sf /bin/nano /etc/alternatives/editor, rm /usr/bin/editor]
- name: a choice by ln
  before: update-alternatives --install /usr/bin/editor editor /usr/bin/tee 1; ln -sf /usr/bin/tee /etc/alternatives/editor
  prints: '/usr/bin/vim.tiny Status: manual 3'
- name: a choice without its link
  before: update-alternatives --set editor /usr/bin/vim.tiny; rm /usr/bin/editor
- name: a program is registered
  before: update-alternatives --set editor /usr/bin/vim.tiny
  declare: {path: /usr/bin/more, link: /usr/bin/editor}
  prints: '/usr/bin/more Status: manual 3'
- name: a new group
  declare: {name: show, path: /usr/bin/more, link: /usr/local/bin/show}
  judge: /usr/local/bin/show <<<text 2>/dev/null; update-alternatives --get-selections | grep ^show
  prints: text show manual /usr/bin/more
- name: a program that is not registered
  declare: {path: /usr/bin/more}
  expect: failure
  run_says: is not registered for editor
  prints: '/usr/bin/nano Status: auto 2'
- name: a file in the place of the link stays
  before: echo script >/usr/local/bin/show
  declare: {name: show, path: /usr/bin/more, link: /usr/local/bin/show}
  expect: failure
  plan_says: 1 would fail
  run_says: is not a symbolic link
  judge: cat /usr/local/bin/show
  prints: script
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; cp /usr/bin/true /srv/linked/edit; update-alternatives --install /usr/bin/editor editor /srv/linked/edit 1
  declare: {path: /srv/linked/edit}
  judge: readlink /etc/alternatives/editor
  prints: /srv/linked/edit
