# `mgmt explain kinds` lists all keys of this file.
protocol: 1
summary: keeps a file with one line of text
parameters:
  path:
    type: path
    key: true             # keys say which thing is meant
    required: true
    doc: The file.
  text:                   # mgmt compares all others with the answer of `run get`
    type: text
    default: hello
    doc: Its line.
  state:
    type: [exists, absent]
    default: exists
    doc: Whether the file is there.
owns: [$p_path]           # watched, and no other resource may manage it
undo: true                # a rollback calls `run set` with the previous state
