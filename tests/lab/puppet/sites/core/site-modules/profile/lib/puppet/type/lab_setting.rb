# A file in /srv/settings. It notes the process that checks it.
Puppet::Type.newtype(:lab_setting) do
  newparam(:name, namevar: true)
  newparam(:parent)

  newproperty(:value) do
    def file(name = resource[:name])
      File.join('/srv/settings', name)
    end

    def retrieve
      File.write("/run/checked-by-#{Process.ppid}", '')
      File.exist?(file) ? File.read(file) : :absent
    end

    def sync
      raise Puppet::Error, 'its parent is missing' if resource[:parent] && !File.exist?(file(resource[:parent]))

      File.write(file, should)
    end
  end

  autorequire(:lab_setting) { self[:parent] }
end
