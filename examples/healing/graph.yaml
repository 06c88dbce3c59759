# mgmt watches these paths, and repairs each of them as soon as another program changes it.
graph: mygraph
comment: three files that are there, and one that is not

resources:
  file:
  - name: dir1
    # A trailing slash means a directory. mgmt automatically creates the directory before the files in it.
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
    # mgmt removes this file whenever it appears.
    state: absent
