---
graph: swap
comment: the graph before the swap
resources:
  file:
  # A relative path starts at the directory of this file.
  - name: files
    path: files/
    state: exists
  # The same in both graphs, so the swap does not touch it.
  - name: shared
    path: files/shared
    content: |
      i am the same in both graphs
    state: exists
  - name: changed
    path: files/changed
    content: |
      i am of the first graph
    state: exists
  # Not in the second graph. After the swap it is not managed, and its file stays.
  - name: removed
    path: files/removed
    content: |
      only the first graph knows me
    state: exists
