---
graph: swap
comment: the graph after the swap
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
      i am of the second graph
    state: exists
  - name: added
    path: files/added
    content: |
      only the second graph knows me
    state: exists
