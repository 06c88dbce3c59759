# `puppet mgmt`: describes, checks, repairs and refreshes resources for mgmt. One line of JSON comes in, one goes out.
require 'json'
require 'puppet/application'
require 'puppet/util/storage'

class Puppet::Application::Mgmt < Puppet::Application
  # Facts are resolved again after this many seconds.
  FACT_AGE_MAX = 600
  RELATIONS = %w[require before subscribe notify].freeze

  def app_defaults
    super.merge(default_file_terminus: :file_server)
  end

  # Messages go to the report of a transaction, and nowhere else.
  def setup; end

  def main
    environment = Puppet::Node::Environment.create(:production, Puppet[:modulepath].split(File::PATH_SEPARATOR))
    environment.each_plugin_directory { |directory| $LOAD_PATH << directory unless $LOAD_PATH.include?(directory) }
    Facter.search(*environment.modules.map { |found| File.join(found.path, 'lib', 'facter') })
    context = {
      environments: Puppet::Environments::Static.new(environment),
      current_environment: environment,
      loaders: Puppet::Pops::Loaders.new(environment),
      rich_data: true,
    }
    keep_no_state
    Puppet.override(context) { serve }
  end

  private

  # Puppet's own runs keep state in files, and a part of a catalog must not replace that.
  def keep_no_state
    Puppet[:report] = false
    %i[load store].each { |name| Puppet::Util::Storage.define_singleton_method(name) { nil } }
  end

  # Providers and their commands must neither read requests nor write between the answers.
  def serve
    requests = $stdin.dup
    answers = $stdout.dup
    answers.sync = true
    $stdin.reopen(File::NULL)
    [$stdout, $stderr].each { |stream| stream.reopen(File::NULL, 'w') }
    Puppet::Util::Log.newdestination(:console)
    answers.puts 'ready'
    requests.each_line { |line| answers.puts JSON.generate(answer(JSON.parse(line))) }
  end

  def answer(request)
    forget_old_facts
    { Ok: request['action'] == 'describe' ? describe(request['resources']) : evaluate(request) }
  rescue StandardError, ScriptError => e
    { Err: text(e.message) }
  end

  def forget_old_facts
    now = Process.clock_gettime(Process::CLOCK_MONOTONIC)
    return if now - (@facts_since ||= now) < FACT_AGE_MAX

    Facter.flush
    @facts = nil
    @facts_since = now
  end

  def text(message)
    message.to_s.dup.force_encoding('UTF-8').scrub[0, 2000]
  end

  def new_catalog
    Puppet::Resource::Catalog.new(Puppet[:certname], Puppet.lookup(:current_environment))
  end

  def deferred?(data)
    JSON.generate(data['parameters']).include?('"__ptype":"Deferred"')
  end

  # Adds a resource to a catalog that can be applied.
  def add(catalog, data)
    secrets, plain = data['parameters'].partition { |_, value| value.is_a?(Hash) && value['__ptype'] == 'Sensitive' }
    parameters = name_first((plain + secrets.map { |name, value| [name, value['__pvalue']] }).to_h)
    declared = Puppet::Resource.from_data_hash(
      data.merge('parameters' => parameters, 'sensitive_parameters' => secrets.map(&:first)),
    )
    resolve_deferred(declared) if deferred?(data)
    declared.catalog = catalog
    type = Puppet::Type.type(data['type'].downcase) or raise Puppet::Error, "no module has the type #{data['type']}"
    type.new(declared).tap { |resource| catalog.add_resource(resource) }
  end

  # mgmt sorts the keys of a deferred value, and Puppet reads them by their position.
  def name_first(value)
    return value.map { |item| name_first(item) } if value.is_a?(Array)
    return value unless value.is_a?(Hash)

    value = value.slice('__ptype', 'name').merge(value) if value['__ptype'] == 'Deferred'
    value.transform_values { |item| name_first(item) }
  end

  def resolve_deferred(declared)
    catalog = new_catalog
    catalog.add_resource(declared)
    @facts ||= Puppet::Node::Facts.indirection.find(Puppet[:node_name_value], environment: catalog.environment_instance)
    Puppet::Pops::Evaluator::DeferredResolver.resolve_and_replace(@facts, catalog, catalog.environment_instance)
  end

  def describe(resources)
    catalog = new_catalog
    added = resources.map do |data|
      type = Puppet::Type.type(data['type'].downcase) or next [{ unknown: true }]
      description = {
        generates: type.method_defined?(:generate) || type.method_defined?(:eval_generate),
        refreshes: type.method_defined?(:refresh),
      }
      # A deferred function may have effects, so it does not run for a description.
      [description, deferred?(data) ? nil : add(catalog, data)]
    rescue StandardError => e
      [{ error: text(e.message) }]
    end
    added.map { |description, resource| resource ? description.merge(relations: relations(resource)) : description }
  end

  def relations(resource)
    RELATIONS.flat_map do |relation|
      found = []
      resource.class.send("eachauto#{relation}") do |type, block|
        [resource.instance_eval(&block)].flatten.compact.each do |other|
          found << [relation, other.is_a?(Puppet::Type) ? other.ref : "#{type}[#{other}]"]
        end
      end
      found
    end
  end

  def evaluate(request)
    catalog = new_catalog
    # Puppet ignores `noop` in any other catalog.
    catalog.host_config = true
    wanted = request['resources'].map do |data|
      add(catalog, data)
    rescue StandardError => e
      e
    end
    known = (request['context'] || []).map { |data| disable(add(catalog, data)) }
    report = apply(catalog, request['action'] != 'apply')
    # What a resource has generated is part of its result. A resource with a context has a batch of its own.
    own = report.resource_statuses.values.reject { |status| known.include?(status.resource) }
    outcomes = wanted.map do |resource|
      next failure(resource.message) if resource.is_a?(Exception)

      result = outcome(resource, wanted.one? ? own : own.select { |status| status.resource == resource.ref }, report)
      request['action'] == 'refresh' && result[:state] != 'failed' ? refresh(resource) : result
    end
    request['action'] == 'check' ? excuse_early_failures(outcomes) : outcomes
  end

  # A resource of the context is only there to be found. Returns its reference.
  def disable(resource)
    resource.virtual = true
    { suitable?: true, generate: nil, eval_generate: [], pre_run_check: nil }.each do |name, result|
      resource.define_singleton_method(name) { result } if resource.respond_to?(name)
    end
    resource.ref
  end

  def apply(catalog, noop)
    Puppet.settings.use(:main, :agent) unless noop
    Puppet[:noop] = noop
    catalog.finalize
    report = Puppet::Transaction::Report.new
    catalog.apply(report: report)
    report
  ensure
    Puppet[:noop] = false
  end

  def failure(reason, lacks_provider = false)
    { state: 'failed', reason: text(reason), lacks_provider: lacks_provider }
  end

  # Names no value, because modules mark few of their secrets.
  def outcome(resource, statuses, report)
    errors = report.logs.select { |log| log.level == :err }
    own_errors = errors.select { |log| log.source.to_s.include?(resource.ref) }
    if statuses.empty? || statuses.any? { |status| status.failed || status.skipped } || own_errors.any?
      reason = (own_errors.first || errors.first)&.message || 'Puppet has skipped it'
      return failure(reason, reason.match?(/suitable provider|is not functional/))
    end
    events = statuses.flat_map(&:events)
    return { state: 'unchanged' } if events.empty?

    changes = statuses.flat_map do |status|
      status.events.map { |event| status.resource == resource.ref ? event.property.to_s : status.resource }
    end
    summary = changes.uniq.first(10).join(', ') + (changes.uniq.size > 10 ? ', ...' : '')
    { state: 'changed', summary: text(summary), refreshed: events.any?(&:invalidate_refreshes) }
  end

  def refresh(resource)
    return { state: 'unchanged' } unless resource.respond_to?(:refresh)

    resource.refresh
    { state: 'changed', summary: 'refreshed', refreshed: true }
  rescue StandardError => e
    failure(e.message)
  end

  def excuse_early_failures(outcomes)
    first_change = outcomes.index { |result| result[:state] == 'changed' } or return outcomes
    outcomes.each_with_index.map do |result, index|
      index > first_change && result[:state] == 'failed' ? { state: 'too_early' } : result
    end
  end
end
