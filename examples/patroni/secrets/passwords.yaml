replication_password: example "replication" password
rewind_password: example-rewind
api_password: example-api
