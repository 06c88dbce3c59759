# nginx with a self-signed certificate.
values:
  domain: shop.example.com

resources:
  pkg:
  - name: nginx
  - name: openssl

  certificate:
  - name: shop
    path: /etc/ssl/shop.crt
    key: /etc/ssl/private/shop.key
    key_mode: '0600'
    domains:
    - "{{ domain }}"
    - "www.{{ domain }}"
    notify:
    - svc[nginx]

  file:
  - path: /etc/nginx/conf.d/shop.conf
    content: |
      server {
          listen 443 ssl;
          server_name {{ domain }} www.{{ domain }};
          ssl_certificate /etc/ssl/shop.crt;
          ssl_certificate_key /etc/ssl/private/shop.key;
          root /var/www/html;
      }
    # nginx fails to start if the configured certificate is missing.
    after:
    - certificate[shop]
    notify:
    - svc[nginx]

  svc:
  - name: nginx
    state: running
    startup: enabled
    check: nginx -t
