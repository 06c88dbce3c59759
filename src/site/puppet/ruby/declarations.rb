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
    Puppet::Type.type(data['is_container'] ? :component : data['type'].downcase)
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
      make(catalog, data).tap { |resource| catalog.add_resource(resource) }
    end

    # A resource that is not `whole` lacks parameters, so its type is not asked whether they fit together.
    def make(catalog, data, whole: true)
      secrets, plain = data['parameters'].partition { |_, value| value.is_a?(Hash) && value['__ptype'] == 'Sensitive' }
      parameters = name_first((plain + secrets.map { |name, value| [name, value['__pvalue']] }).to_h)
      declared = Puppet::Resource.from_data_hash(
        data.slice('type', 'title', 'tags').merge('parameters' => parameters, 'sensitive_parameters' => secrets.map(&:first)),
      )
      resolve_deferred(declared) if PuppetMgmt.deferred?(parameters)
      declared.catalog = catalog
      type = PuppetMgmt.type_of(data) or raise Puppet::Error, "no module has the type #{data['type']}"
      return type.new(declared) if whole

      type.allocate.tap do |resource|
        resource.define_singleton_method(:validate_resource) { nil }
        resource.send(:initialize, declared)
      end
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
    # mgmt carries these out itself.
    OWN_PARAMETERS = %w[require before subscribe notify alias audit loglevel noop schedule stage].freeze

    # The references of those that Puppet has refused, and that a purge would therefore not spare.
    attr_reader :unreadable

    def initialize(all, declarations)
      @all = all.each_with_object({}) { |data, first| first[PuppetMgmt.reference(data)] ||= data }
      @declarations = declarations
      @unreadable = []
    end

    # A resource as it is applied.
    def declaration(reference)
      data = @all[reference] or raise Puppet::Error, "the graph has no #{reference}"
      data.merge('parameters' => data['parameters'].reject { |name, _| OWN_PARAMETERS.include?(name) })
    end

    def with_tags(data)
      known = @all[PuppetMgmt.reference(data)] or return data
      data.merge(known.slice('tags'), 'parameters' => known['parameters'].slice('tag').merge(data['parameters']))
    end

    def catalog
      @catalog ||= PuppetMgmt.new_catalog.tap do |catalog|
        added = @all.transform_values { |data| add(catalog, data) if PuppetMgmt.type_of(data) }.compact
        added.each do |reference, resource|
          data = @all[reference]
          added.values_at(*data['containers']).compact.each { |container| catalog.add_edge(container, resource) }
          catalog.add_class(data['title'].downcase) if data['type'] == 'Class' && !data['title'].casecmp?('main')
        end
      end
    end

    private

    def add(catalog, data)
      # An earlier resource may have the same thing under another title.
      return if catalog.resource(data['type'], data['title'])

      plain = data['parameters'].reject { |_, value| PuppetMgmt.deferred?(value) }
      [plain, plain.slice(*PuppetMgmt.type_of(data).key_attributes.map(&:to_s), 'name', 'path')].each do |parameters|
        missing = data['parameters'].keys - parameters.keys
        resource = @declarations.make(catalog, data.merge('parameters' => parameters), whole: missing.empty?)
        catalog.add_resource(resource)
        complete_on_demand(resource, data, missing) if missing.any?
        return resource
      rescue StandardError
        return nil if catalog.resource(data['type'], data['title'])
      end
      @unreadable << PuppetMgmt.reference(data)
      nil
    end

    # A deferred function runs when a type reads its value. That is in the fork of a transaction, so each gets a new
    # value, and an error fails only the reader.
    def complete_on_demand(resource, data, missing)
      made = nil
      whole = -> { made ||= @declarations.make(PuppetMgmt.new_catalog, data) }
      %i[[] should value parameter property].each do |reader|
        resource.define_singleton_method(reader) do |name|
          missing.include?(name.to_s) ? whole.call.send(reader, name) : super(name)
        end
      end
      %i[parameters original_parameters to_hash].each do |reader|
        resource.define_singleton_method(reader) { whole.call.send(reader) }
      end
    end
  end
end
