---
graph: swap
comment: the graph before the swap
resources:
  file:
  # Relative paths are resolved from this file's directory.
  - name: files
    path: files/
    state: exists
  # This resource is identical in both graphs, so the swap does not touch it.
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
  # The second graph omits this resource. After the swap, the file remains but is no longer managed.
  - name: removed
    path: files/removed
    content: |
      only the first graph knows me
    state: exists
