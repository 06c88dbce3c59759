# `puppet mgmt`: compiles code, and describes, checks, repairs and refreshes resources. One line of JSON comes in, one goes
# out. This process only loads code and facts. Each transaction runs in a fork, because providers keep what they have read.
require 'fileutils'
require 'json'
require 'puppet/application'
require 'puppet/util/storage'
require 'puppet/mgmt/batch'
require 'puppet/mgmt/declarations'
require 'puppet/indirector/facts/mgmt'

class Puppet::Application::Mgmt < Puppet::Application
  RELATIONS = %w[require before subscribe notify].freeze

  def app_defaults
    super.merge(default_file_terminus: :file_server)
  end

  # Messages go to a report, and nowhere else.
  def setup; end

  def main
    own = Process.pid
    at_exit { FileUtils.rm_rf(ENV.fetch('MGMT_PUPPET_STORE')) if Process.pid == own }
    keep_no_state
    requests = take_streams
    @answers.puts 'ready'
    requests.each_line { |line| serve(JSON.parse(line, max_nesting: false)) }
  end

  private

  # Puppet's own runs keep state in files, and a part of a catalog must not replace that.
  def keep_no_state
    Puppet[:report] = false
    Puppet[:transactionstorefile] = File.join(ENV.fetch('MGMT_PUPPET_STORE'), 'transactions.yaml')
    %i[load store].each { |name| Puppet::Util::Storage.define_singleton_method(name) { nil } }
  end

  # Providers and their commands must neither read requests nor write between the answers.
  def take_streams
    requests = $stdin.dup
    @answers = $stdout.dup
    @answers.sync = true
    $stdin.reopen(File::NULL)
    [$stdout, $stderr].each { |stream| stream.reopen(File::NULL, 'w') }
    Puppet::Util::Log.newdestination(:console)
    requests
  end

  def serve(request)
    return answer { compile } if request['action'] == 'compile'

    enter(@environment || environment_of_modules) unless @declarations
    return answer { describe(request['resources']) } if request['action'] == 'describe'

    prepare(request)
    answer { batches(request).flat_map { |batch| in_fork(batch) } }
  rescue StandardError, ScriptError => e
    answer { raise e }
  end

  def answer
    @answers.puts JSON.generate(Ok: yield)
  rescue StandardError, ScriptError => e
    @answers.puts JSON.generate(Err: PuppetMgmt.text(e.message))
  end

  def compile
    report = Puppet::Transaction::Report.new
    Puppet.settings.preferred_run_mode = :server
    catalog = nil
    report.as_logging_destination { catalog = Puppet::Resource::Catalog.indirection.find(Puppet[:certname]) }
    @environment = catalog.environment_instance || Puppet.lookup(:current_environment)
    warnings = report.logs.select { |log| log.level != :notice && log.source != 'Facter' }
    {
      catalog: Puppet.override(rich_data: true) { JSON.generate(catalog.to_data_hash, max_nesting: false) },
      warnings: warnings.map { |log| one_line(log) }.uniq,
    }
  ensure
    Puppet.settings.preferred_run_mode = :user
  end

  def one_line(log)
    text = PuppetMgmt.text(log.source == 'Puppet' ? log.to_s : "#{log.source}: #{log}")
    text.sub('(file & line not available)', '').split.join(' ')
  end

  # Without a compilation, facts are resolved when a provider asks for them.
  def environment_of_modules
    environment = Puppet::Node::Environment.create(:production, Puppet[:modulepath].split(File::PATH_SEPARATOR))
    Facter.search(*environment.modules.map { |found| File.join(found.path, 'lib', 'facter') })
    Facter.search_external(environment.modules.select(&:has_external_facts?).map(&:plugin_fact_directory))
    Puppet.initialize_facts
    environment
  end

  def enter(environment)
    environment.each_plugin_directory { |directory| $LOAD_PATH << directory unless $LOAD_PATH.include?(directory) }
    Puppet.push_context(
      environments: Puppet::Environments::Static.new(environment),
      current_environment: environment,
      loaders: Puppet::Pops::Loaders.new(environment),
      rich_data: true,
    )
    @declarations = PuppetMgmt::Declarations.new(Puppet::Node::Facts::Mgmt.last)
  end

  def describe(resources)
    catalog = PuppetMgmt.new_catalog
    added = resources.map do |data|
      type = PuppetMgmt.type_of(data) or next [{ unknown: true }]
      description = { generates: PuppetMgmt.generates?(type), refreshes: type.method_defined?(:refresh), searches: searches?(type) }
      # A deferred function may have effects, so it does not run for a description.
      [description, PuppetMgmt.deferred?(data['parameters']) ? nil : @declarations.add(catalog, data)]
    rescue StandardError => e
      [{ error: PuppetMgmt.text(e.message) }]
    end
    added.map { |description, resource| resource ? description.merge(relations: relations(resource)) : description }
  end

  def searches?(type)
    (@searches ||= {}).fetch(type.name) do |name|
      modules = Puppet.lookup(:current_environment).modules
      files = modules.flat_map { |found| Dir["#{found.path}/lib/puppet/{type/#{name},provider/#{name}/*}.rb"] }
      @searches[name] = files.any? { |file| File.binread(file).match?(/catalog\.(resources|vertices|classes)/) }
    end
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

  # Does here what each fork would have to repeat.
  def prepare(request)
    @known = PuppetMgmt::KnownResources.new(request['known'], @declarations) if request['known']
    Puppet.settings.use(:main, :agent) if request['action'] == 'apply'
    request['resources'].each do |data|
      PuppetMgmt.type_of(data)&.defaultprovider
      @declarations.facts if PuppetMgmt.deferred?(data['parameters'])
    end
    @known.catalog if request['resources'].any? { |data| PuppetMgmt.makes_resources?(data) }
  end

  # What a resource makes, and what its helpers do, is part of its result. So it has a transaction of its own.
  def batches(request)
    is_alone = ->(data) { data.key?('with') || PuppetMgmt.makes_resources?(data) }
    groups = request['resources'].slice_when { |one, other| is_alone[one] || is_alone[other] }
    groups.map { |resources| PuppetMgmt::Batch.new(request['action'], resources, @known, @declarations) }
  end

  def in_fork(batch)
    IO.pipe do |reader, writer|
      child = Process.fork do
        @answers = writer
        answer { batch.run }
        exit!(0)
      end
      writer.close
      line = reader.gets
      status = Process.wait2(child).last
      result = JSON.parse(line || JSON.generate(Err: "its transaction has ended: #{status}"))
      result['Ok'] || batch.failures(result['Err'])
    end
  end
end
