# One transaction. Only the resources of the batch are applied, and each of them sees the whole graph as its catalog.
require 'delegate'
require 'set'

module PuppetMgmt
  # The catalog as a type sees it: the batch, and behind it the resources that the batch does not have.
  class WholeCatalog < SimpleDelegator
    def initialize(own, known, hidden)
      super(own)
      @known = known
      @hidden = hidden.to_set
    end

    def resource(*key)
      __getobj__.resource(*key) || other(*key)
    end

    def other(*key)
      found = @known.catalog.resource(*key)
      found unless found.nil? || @hidden.include?(found.ref)
    end

    # In the order of the catalog, whichever of them are due.
    def resources
      own = __getobj__.resources.to_h { |resource| [resource.ref, resource] }
      @known.catalog.resources.filter_map { |other| @hidden.include?(other.ref) ? own.delete(other.ref) : other } + own.values
    end
    alias vertices resources

    def classes
      @known.catalog.classes
    end

    def container_of(resource)
      @known.catalog.container_of(@known.catalog.resource(resource.ref) || resource)
    end

    def resource_keys
      __getobj__.resource_keys | @known.catalog.resource_keys
    end

    # A purge asks once for each thing that it finds.
    def resource_refs
      @resource_refs ||= __getobj__.resource_refs | @known.catalog.resource_refs
    end
  end

  class Batch
    def initialize(action, resources, known, declarations)
      @action = action
      @resources = resources
      @known = known
      @declarations = declarations
      @catalog = PuppetMgmt.new_catalog
    end

    def run
      # These change the resource before it is applied.
      helpers = @resources.flat_map { |data| data['with'] || [] }.map { |reference| @known.declaration(reference) }
      @whole = WholeCatalog.new(@catalog, @known, (helpers + @resources).flat_map { |data| references(data) })
      helpers.each { |data| add(data) }
      wanted = @resources.map do |data|
        add(data)
      rescue StandardError => e
        e
      end
      report = apply
      wanted.map { |resource| outcome_of(resource, wanted.one?, report) }
    end

    def failures(reason)
      @resources.map { failure(reason) }
    end

    private

    # A Concat_file makes the File that the graph knows it by.
    def references(data)
      path = data['parameters']['path'] || data['title']
      [PuppetMgmt.reference(data), ("File[#{path}]" if data['type'] == 'Concat_file')].compact
    end

    def add(data)
      makes_resources = PuppetMgmt.makes_resources?(data)
      refuse_blind_purge(data) if makes_resources
      resource = @declarations.add(@catalog, @known.with_tags(data))
      whole = @whole
      resource.define_singleton_method(:catalog) { whole }
      %i[generate eval_generate].each { |name| spare_declared(resource, name) } if makes_resources
      resource
    end

    def refuse_blind_purge(data)
      type = (data['parameters']['name'] || data['title']).to_s.downcase
      other = @known.unreadable.find { |reference| data['type'] == 'Resources' && reference.downcase.start_with?("#{type}[") }
      raise Puppet::Error, "it could remove #{other}, which Puppet cannot read" if other
    end

    # A declared resource wins over one that is made, as in a transaction of the whole catalog.
    def spare_declared(resource, name)
      return unless resource.respond_to?(name)

      whole = @whole
      resource.define_singleton_method(name) { [super()].flatten.compact.reject { |made| whole.other(made.ref) } }
    end

    def apply
      Puppet[:noop] = @action != 'apply'
      @catalog.finalize
      Puppet::Transaction::Report.new.tap { |report| @catalog.apply(report: report) }
    ensure
      Puppet[:noop] = false
    end

    def outcome_of(resource, is_alone, report)
      return failure(resource.message) if resource.is_a?(Exception)

      statuses = report.resource_statuses.values
      result = outcome(resource, is_alone ? statuses : statuses.select { |status| status.resource == resource.ref }, report)
      @action == 'refresh' && result[:state] != 'failed' ? refresh(resource) : result
    end

    def failure(reason, lacks_provider = false)
      { state: 'failed', reason: PuppetMgmt.text(reason), lacks_provider: lacks_provider }
    end

    # Names no value, because modules mark few of their secrets.
    def outcome(resource, statuses, report)
      errors = report.logs.select { |log| log.level == :err }
      own_errors = errors.select { |log| log.source.to_s.include?(resource.ref) }
      if statuses.empty? || statuses.any? { |status| status.failed || status.skipped } || own_errors.any?
        reason = (own_errors.first || errors.first)&.message || 'Puppet skipped this resource'
        return failure(reason, reason.match?(/suitable provider|is not functional/))
      end
      events = statuses.flat_map(&:events)
      return { state: 'unchanged' } if events.empty?

      changes = statuses.flat_map do |status|
        status.events.map { |event| status.resource == resource.ref ? event.property.to_s : status.resource }
      end
      summary = changes.uniq.first(10).join(', ') + (changes.uniq.size > 10 ? ', ...' : '')
      { state: 'changed', summary: PuppetMgmt.text(summary), refreshed: events.any?(&:invalidate_refreshes) }
    end

    def refresh(resource)
      return { state: 'unchanged' } unless resource.respond_to?(:refresh)

      resource.refresh
      { state: 'changed', summary: 'refreshed', refreshed: true }
    rescue StandardError => e
      failure(e.message)
    end
  end
end
