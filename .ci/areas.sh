# The areas of the product. A change in an area selects its long lab tests in .ci/run, and outdates its extended checks.
# shellcheck shell=bash disable=SC2034

# Git pathspecs. Together they cover everything that the binary is built from.
declare -A AREA_PATHS=(
  [build]='Cargo.toml Cargo.lock .cargo .packaging'
  [cli]='src/cli* src/base src/lib.rs src/main.rs'
  [agent]='engine src/agent'
  [kinds]='resources src/agent/kinds*'
  [site]='src/site examples'
  [mesh]='consensus store src/mesh'
  [etcd]='src/etcd store'
  [exchange]='src/agent/exchange* src/agent/run/exchange* src/site/*export* src/site/mesh_values*'
  [fleet]='src/fleet src/agent/change* src/agent/deploy* src/agent/run/changes* src/agent/run/deploys* src/cli/deploy* src/cli/ssh*'
  [packages]='resources/src/kinds/pkg* resources/host/src/system/packages*'
  [pruning]='src/agent/prune* resources/src/remnants* resources/src/objects.rs'
  [puppet]='src/site/puppet* src/site/translation.rs docs/reference/puppet.md'
  [ansible]='resources/src/kinds/ansible*'
  [manual]='docs/how-to'
)

# The modules of tests/lab whose long tests rotate. All other modules run on every commit, among them the upgrade, the
# stored state and rollbacks.
declare -A AREA_TESTS=(
  [build]='installation'
  [cli]='page tutorial'
  [agent]='agent_growth busy_host event_floods failing_commands origins page plans_of_examples playbook_order reboots
    safeguards yield_to'
  [kinds]='accounts debian_releases directory_accounts file_power_cuts full_disks git_clones in_effect killed_writes origins
    other_programs script_kinds services services_together sshd unmounted_disks waits whole_server'
  [site]='plans_of_examples playbook_order site_tools sites'
  [mesh]='batch_runs bootstrap endurance fleet hostile_peers leaving linearizability log_power_cuts master_disks masters
    mesh_addresses mesh_forming partitions quorum_loss reboots semaphores'
  [etcd]='etcd patroni'
  [exchange]='exchange exchange_faults exchange_malicious_host exchange_many_hosts sites'
  [fleet]='needrestart ssh tutorial'
  [packages]='needrestart package_stories packages'
  [pruning]='pruning tutorial'
  [puppet]='puppet'
  [ansible]='ansible playbook_order'
  [manual]='tutorial'
)

# area_paths AREA...
area_paths() {
  local area
  for area; do echo "${AREA_PATHS[$area]}"; done
}
