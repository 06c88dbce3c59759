# Makes Puppet's resources from what mgmt sends, and keeps those of the whole graph for types that look at others.
require 'json'

module PuppetMgmt
  module_function

  def text(message)
    message.to_s.dup.force_encoding('UTF-8').scrub[0, 2000]
  end

  def new_catalog(kind = Puppet::Resource::Catalog)
    kind.new(Puppet[:certname], Puppet.lookup(:current_environment))
  end

  def type_of(data)
    Puppet::Type.type(data['type'].downcase)
  end

  def reference(data)
    "#{data['type']}[#{data['title']}]"
  end

  def deferred?(value)
    JSON.generate([value], max_nesting: false).include?('"__ptype":"Deferred"')
  end

  def generates?(type)
    type.method_defined?(:generate) || type.method_defined?(:eval_generate)
  end

  # Whether it may make further resources, such as those that a purge removes. A File and a User mostly make none.
  def makes_resources?(data)
    switch = { 'file' => 'recurse', 'user' => 'purge_ssh_keys' }[data['type'].downcase]
    return ![nil, false, 'false'].include?(data['parameters'][switch]) if switch

    type = type_of(data)
    !type.nil? && generates?(type)
  end

  class Declarations
    def initialize(facts)
      @facts = facts
    end

    def facts
      @facts ||= Puppet::Node::Facts.indirection.find(Puppet[:node_name_value], environment: Puppet.lookup(:current_environment))
    end

    # Adds a resource to a catalog that can be applied.
    def add(catalog, data)
      secrets, plain = data['parameters'].partition { |_, value| value.is_a?(Hash) && value['__ptype'] == 'Sensitive' }
      parameters = name_first((plain + secrets.map { |name, value| [name, value['__pvalue']] }).to_h)
      declared = Puppet::Resource.from_data_hash(
        data.slice('type', 'title').merge('parameters' => parameters, 'sensitive_parameters' => secrets.map(&:first)),
      )
      resolve_deferred(declared) if PuppetMgmt.deferred?(parameters)
      declared.catalog = catalog
      type = PuppetMgmt.type_of(data) or raise Puppet::Error, "no module has the type #{data['type']}"
      type.new(declared).tap { |resource| catalog.add_resource(resource) }
    end

    private

    # mgmt sorts the keys of a deferred value, and Puppet reads them by their position.
    def name_first(value)
      return value.map { |item| name_first(item) } if value.is_a?(Array)
      return value unless value.is_a?(Hash)

      value = value.slice('__ptype', 'name').merge(value) if value['__ptype'] == 'Deferred'
      value.transform_values { |item| name_first(item) }
    end

    def resolve_deferred(declared)
      catalog = PuppetMgmt.new_catalog
      catalog.add_resource(declared)
      Puppet::Pops::Evaluator::DeferredResolver.resolve_and_replace(facts, catalog, catalog.environment_instance)
    end
  end

  # All resources of the graph. They are only looked at, and are made when the first type does that.
  class KnownResources
    # The references of those that Puppet has refused, and that a purge would therefore not spare.
    attr_reader :unreadable

    def initialize(all, declarations)
      @all = all.uniq { |data| PuppetMgmt.reference(data) }
      @declarations = declarations
      @unreadable = []
    end

    def declaration(reference)
      @all.find { |data| PuppetMgmt.reference(data) == reference } or raise Puppet::Error, "the graph has no #{reference}"
    end

    def catalog
      @catalog ||= PuppetMgmt.new_catalog.tap { |catalog| @all.each { |data| add(catalog, data) if PuppetMgmt.type_of(data) } }
    end

    private

    def add(catalog, data)
      plain = data['parameters'].reject { |_, value| PuppetMgmt.deferred?(value) }
      # An earlier resource may have the same thing under another title.
      return if catalog.resource(data['type'], data['title'])

      attempts = [plain, plain.slice(*PuppetMgmt.type_of(data).key_attributes.map(&:to_s), 'name', 'path')]
      is_added = attempts.any? do |parameters|
        catalog.resource(data['type'], data['title']) || @declarations.add(catalog, data.merge('parameters' => parameters))
      rescue StandardError
        false
      end
      @unreadable << PuppetMgmt.reference(data) unless is_added
    end
  end
end
