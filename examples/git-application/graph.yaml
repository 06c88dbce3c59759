# A Python application from a git tag, with its own user, virtual environment and systemd unit.
values:
  repository: https://git.example.com/shop.git
  version: v1.0

resources:
  pkg:
  - name: git
  - name: python3-venv

  user:
  - name: shop
    system: true
    homedir: /srv/shop
    shell: /usr/sbin/nologin

  git:
  - name: shop
    path: /srv/shop/code
    url: "{{ repository }}"
    ref: "{{ version }}"
    owner: shop
    notify:
    - svc[shop]

  venv:
  - name: shop
    path: /srv/shop/venv
    requirements: /srv/shop/code/requirements.txt
    owner: shop
    after:
    - git[shop]
    notify:
    - svc[shop]

  file:
  - path: /etc/systemd/system/shop.service
    content: |
      [Service]
      User=shop
      WorkingDirectory=/srv/shop/code
      ExecStart=/srv/shop/venv/bin/python app.py
      Restart=on-failure

      [Install]
      WantedBy=multi-user.target
    notify:
    - svc[shop]

  svc:
  - name: shop
    state: running
    startup: enabled

  # The run succeeds only once the application responds.
  wait:
  - name: shop
    url: http://127.0.0.1:8000/
    timeout: 60
    after:
    - svc[shop]
