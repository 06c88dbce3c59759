"""Answers every request with the greeting of its configuration."""

import json
import socketserver
from http.server import BaseHTTPRequestHandler

with open("/etc/shop.json", encoding="utf-8") as file:
    SETTINGS = json.load(file)


class Shop(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(SETTINGS["greeting"].encode())


socketserver.TCPServer.allow_reuse_address = True
server = socketserver.TCPServer(("127.0.0.1", SETTINGS["port"]), Shop)
server.serve_forever()
