# mgmt watches these paths, and repairs each of them as soon as another program changes it.
graph: mygraph
comment: three files that are there, and one that is not

resources:
  file:
  - name: dir1
    # A path that ends with a slash is a directory. The files in it wait for it without an edge.
    path: "/tmp/mgmt/"
    state: exists
  - name: file1
    path: "/tmp/mgmt/f1"
    content: |
      i am f1
    state: exists
  - name: file2
    path: "/tmp/mgmt/f2"
    content: |
      i am f2
    state: exists
  - name: file3
    path: "/tmp/mgmt/f3"
    content: |
      i am f3
    state: exists
  - name: file4
    path: "/tmp/mgmt/f4"
    # Whatever appears at this path is removed.
    state: absent
