# A kind with deliberate defects. The name of a case is a part of the message that has to report its defect.
prepare: |
  mkdir -p /srv/site/kinds/flawed; cd /srv/site/kinds/flawed
  cat >kind.yaml <<'END'
  protocol: 1
  summary: keeps a word in a file
  parameters: {word: {type: [one, two, absent]}, flaw: {compare: never}}
  watch: {paths: [/srv/word], command: 'while test -e /srv/restless; do sleep 0.5; done; sleep infinity'}
  writes: [/srv/word]
  read_only: false
  undo: true
  END
  install /dev/stdin run <<'END'
  #!/bin/sh -e
  case $1/$p_flaw/$p_word in
    get/writes/*) touch /etc/trace ;;
    get/blind/*) if test -e /srv/stamp; then echo "word=$p_word"; exit; fi ;;
    set/wanders/*) touch /srv/linked/trace ;;
    set/greedy/*) : >/srv/foreign ;;
    set/litters/two | set/forgets/absent) echo litter >/srv/word.more ;;
    set/swallows/*) echo "$p_word" | tee /srv/word || true; exit ;;
  esac
  if [ "$1" = get ]; then echo "word=$(cat /srv/word 2>/dev/null || echo absent)"; exit; fi
  if [ "$p_word" = absent ]; then rm /srv/word; else echo "$p_word" | tee /srv/word /srv/stamp; fi
  END
  echo data >/srv/foreign
defaults:
  declare: {word: one}
  judge: cat /srv/word* 2>/dev/null
  prints: one
  tools: [tee]
cases:
- name: the plan has written
  declare: {flaw: writes}
- name: prints "two litter", and not "two"
  declare: {flaw: litters, word: two}
  prints: two
- name: what belongs to others has changed
  declare: {flaw: greedy}
  kept: cat /srv/foreign
- name: prints "one litter", and not "one"
  declare: {flaw: litters}
  states: [{declare: {word: two}, prints: two litter}]
- name: after `rm /srv/word`
  declare: {flaw: blind}
  damages: [rm /srv/word]
- name: prints "litter", and not ""
  declare: {flaw: forgets}
  absent: {declare: {word: absent}, prints: ''}
- name: the run hides
  declare: {flaw: swallows}
- name: which nothing names
  declare: {flaw: forgets}
- name: the agent does not rest
  before: touch /srv/restless
# The manifest lacks `removal`.
- name: it is not pruned
  pruned: {prints: ''}
- name: the link was followed
  before: mkdir /srv/linked
  declare: {flaw: wanders}
  link: /srv/linked
