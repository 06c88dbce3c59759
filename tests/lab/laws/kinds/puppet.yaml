root: machine
prepare: |
  mkdir -p /srv/site/modules/lab/lib/puppet/type
  cat >/srv/site/modules/lab/lib/puppet/type/lab_list.rb <<'END'
  # Lists what it sees of the files that share its tag.
  Puppet::Type.newtype(:lab_list) do
    newparam(:name)
    newproperty(:current) do
      def list
        catalog = resource.catalog
        files = catalog.resources.grep(Puppet::Type.type(:file)).select { |file| file.tagged?(*resource[:tag]) }
        seen = files.map { |file| [file.title, file.original_parameters[:content], catalog.container_of(file), file[:require]] }
        [seen, catalog.resource(:file, 'other name'), catalog.classes.grep(/tested/)].join(' ')
      end

      def retrieve = File.exist?(resource[:name]) && File.read(resource[:name]) == list ? should : 'no'
      def sync = File.write(resource[:name], list)
    end
  end
  END
defaults:
  except:
    going_back: A manifest cannot be deployed.
    interruption: Puppet renames one file into its place, and calls no tool.
cases:
- name: a group
  declare: {name: 'Group[shop]', parameters: {ensure: present, gid: 3000}}
  judge: getent group shop
  prints: 'shop:x:3000:'
  kept: getent group adm
  spellings: [{name: 'Group[other title]', parameters: {name: shop, gid: 3000}}]
  states: [{declare: {parameters: {ensure: present, gid: 3001}}, prints: 'shop:x:3001:'}]
  damages: [{run: groupdel shop, noticed_by: recheck}]
  absent: {declare: {parameters: {ensure: absent}}, prints: ''}
  tools: [groupadd]
  not_restored: puppet[Group[shop]]
  except: {going_back: null, interruption: null}
- name: a deferred fragment has its value at each check
  before: echo first >/srv/value
  declare: |
    concat { '/srv/joined': }
    concat::fragment { 'a': target => '/srv/joined', content => 'plain ' }
    concat::fragment { 'b': target => '/srv/joined', content => Deferred('file', ['/srv/value']) }
  judge: echo "plain $(</srv/value)" | cmp - /srv/joined && echo same
  prints: same
  damages: [{run: echo second >/srv/value, noticed_by: recheck}]
- name: a deferred fragment that fails leaves the file
  before: echo data >/srv/joined
  declare: |
    concat { '/srv/joined': }
    concat::fragment { 'a': target => '/srv/joined', content => Deferred('file', ['/srv/missing']) }
  expect: failure
  run_says: /srv/missing
  kept: cat /srv/joined
- name: a type sees what it sees under Puppet
  before: |
    install -D /dev/stdin /srv/site/modules/lab/manifests/init.pp <<'END'
    class lab {
      file { '/srv/b': content => 'plain', tag => 'listed' }
      file { '/srv/a': content => Deferred('join', [['de', 'ferred']]), tag => 'listed', require => File['/srv/b'] }
      file { '/srv/c': content => 'c', alias => 'other name' }
      concat { '/srv/d': tag => 'listed' }
      lab_list { '/srv/list': current => 'yes', tag => 'listed' }
    }
    END
    puppet apply --modulepath /srv/site/modules:/usr/share/puppet/modules -e 'class tested { contain lab } include tested'
  declare: contain lab
  expect: same
  judge: cat /srv/list
  prints: /srv/b plain Class[Lab] /srv/a deferred Class[Lab] File[/srv/b] /srv/d Concat[/srv/d] File[/srv/c] tested
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked
  declare: {name: 'File[/srv/linked/conf]', parameters: {content: new}}
  judge: cat /srv/linked/conf
  prints: new
