# shellcheck shell=sh
systemd_runs() { [ -z "${DPKG_ROOT:-}" ] && [ -d /run/systemd/system ]; }

# A unit that hides the package's, and does not start the package's agent. It stays in force.
has_other_unit() {
  unit=${DPKG_ROOT:-}/etc/systemd/system/mgmt.service
  [ -f "$unit" ] && ! grep -q '^ExecStart=/usr/bin/mgmt agent' "$unit"
}

explain_other_unit() {
  echo "mgmt: /etc/systemd/system/mgmt.service overrides the packaged unit, so nothing was started. To switch:"
  echo "  1. move the graph into /etc/mgmt/graph.d, and the options into /etc/mgmt/agent.yaml"
  echo "  2. systemctl disable --now mgmt; remove that unit and the binary that it starts"
  echo "  3. systemctl daemon-reload; systemctl enable --now mgmt"
}

