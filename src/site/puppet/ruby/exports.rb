# Tells mgmt what a catalog exports, which types it collects, and where its modules are.
require 'json'
require 'puppet/indirector/code'
require 'puppet/indirector/resource/mgmt'

class Puppet::Resource::Catalog::Mgmt < Puppet::Indirector::Code
  desc 'Hands exported resources to mgmt.'

  def find(_request); end

  def save(request)
    catalog = request.instance
    environment = catalog.environment_instance || Puppet.lookup(:current_environment)
    notes = {
      exports: Puppet.override(rich_data: true) { catalog.resources.select(&:exported).map(&:to_data_hash) },
      collects: Puppet::Resource::Mgmt.searched_types.sort,
      module_path: environment.modulepath,
    }
    File.write(File.join(ENV.fetch('MGMT_PUPPET_STORE'), 'notes.json'), JSON.generate(notes))
  end
end
