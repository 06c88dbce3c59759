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
      brings: Puppet::Resource::Mgmt.searched_types.flat_map { |name| types_in(name, environment, []) }.uniq.sort,
      module_path: environment.modulepath,
    }
    File.write(File.join(ENV.fetch('MGMT_PUPPET_STORE'), 'notes.json'), JSON.generate(notes))
  end

  private

  # The types that a resource of this type may bring into the catalog. `*`: any.
  def types_in(name, environment, seen)
    return [] if seen.include?(name)

    seen << name
    definition = environment.known_resource_types.find_definition(name) or return [name]
    body = definition.code or return []
    return ['*'] unless body.respond_to?(:value)

    nodes = [body.value]
    body.value._pcore_all_contents([]) { |node| nodes << node }
    nodes.flat_map { |node| declared_by(node) }.flat_map { |inner| types_in(inner, environment, seen) }
  end

  def declared_by(node)
    model = Puppet::Pops::Model
    case node
    when model::ResourceExpression
      [node.type_name.is_a?(model::QualifiedName) ? node.type_name.value.delete_prefix('::') : '*']
    when model::CallNamedFunctionExpression
      node.functor_expr.value.match?(/(create|ensure)_resources?\z/) ? ['*'] : []
    else []
    end
  end
end
