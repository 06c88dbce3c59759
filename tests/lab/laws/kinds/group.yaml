prepare: for name in anna bob carol; do useradd -G adm,staff $name; done
defaults:
  declare: {name: staff}
  judge: for name in anna bob carol; do id -nG $name | grep -qw staff && echo $name; done
  kept: getent group adm
  tools: [groupadd, groupmod, gpasswd]
  not_restored: group[staff]
cases:
- name: a new group
  declare: {name: web, gid: 4100}
  judge: getent group web || echo none
  prints: 'web:x:4100:'
  spellings: [{gid: null, system: true}]
  states: [{declare: {gid: 4200}, prints: 'web:x:4200:'}]
  damages: [groupmod -g 4300 web, groupdel web]
  absent: {prints: none}
  not_restored: group[web]
- name: only the given members
  before: sed -i '/^staff:/s/$/,departed/' /etc/group
  declare: {only_members: [anna, future]}
  plan_says: 'has extra members: bob carol departed'
  prints: anna
  damages: [usermod -aG staff bob]
  not_restored: null
- name: more members to remove than the limit
  declare: {only_members: [], meta: {removals: 2}}
  expect: failure
  plan_says: 'It would remove: anna, bob, carol'
  run_says: would remove 3 of 3
  prints: anna bob carol
- name: another member has it as the primary group
  before: usermod -g staff bob
  declare: {only_members: [anna]}
  expect: failure
  run_says: it is the primary group of user bob
  prints: anna bob
- name: another member comes through a second name of the number
  before: gpasswd -M anna,carol staff; groupadd -og 50 -U bob second
  declare: {only_members: [anna]}
  expect: failure
  run_says: user bob is in a second group with gid 50, named second
  prints: anna bob
- name: another administrator, and a member that only gshadow has
  before: gpasswd -M anna -A bob staff; sed -i '/^staff:/s/$/,carol/' /etc/gshadow
  declare: {only_members: [anna]}
  plan_says: bob (administrator) carol
  judge: 'getent gshadow staff | cut -d : -f 3,4'
  prints: ':anna'
  damages: [gpasswd -A bob staff]
- name: a user of the graph is not among the members
  declare: {only_members: [anna]}
  beside: {user: [{name: bob, groups: [staff], append: true}]}
  expect: failure
  run_says: joins group[staff], but is not in its `only_members`
  prints: anna bob carol
- name: the number of another group
  declare: {gid: 4}
  expect: failure
  run_says: gid 4 belongs to group adm
