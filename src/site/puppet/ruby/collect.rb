# Answers `<<| |>>` with what other hosts of the mesh export.
require 'json'
require 'puppet/indirector/code'

class Puppet::Resource::Mgmt < Puppet::Indirector::Code
  desc 'Finds the resources that mgmt has collected.'

  def self.searched_types
    @searched_types ||= []
  end

  def search(request)
    type = request.key.downcase
    self.class.searched_types << type unless self.class.searched_types.include?(type)
    found = exports.select { |export| export['type'].downcase == type && matches?(export, request.options[:filter]) }
    found.map { |export| resource(export, request.options[:scope]) }
  end

  private

  def exports
    @exports ||= JSON.parse(File.read(File.join(ENV.fetch('MGMT_PUPPET_STORE'), 'collected.json'), encoding: 'UTF-8'))
  end

  def matches?(export, filter)
    return true if filter.nil? || filter.empty?

    left, operator, right = filter
    case operator.to_s.downcase
    when 'and' then matches?(export, left) && matches?(export, right)
    when 'or' then matches?(export, left) || matches?(export, right)
    when '==' then equals?(export, left.to_s, right)
    when '!=' then !equals?(export, left.to_s, right)
    else raise Puppet::ParseError, "mgmt cannot collect with the operator #{operator}"
    end
  end

  def equals?(export, name, wanted)
    return export['tags'].include?(wanted.to_s.downcase) if name == 'tag'

    value = name == 'title' ? export['title'] : export['parameters'][name]
    value == wanted || (value.is_a?(Array) && value.include?(wanted))
  end

  def resource(export, scope)
    result = Puppet::Parser::Resource.new(export['type'], export['title'], scope: scope, source: scope.source)
    export['parameters'].each do |name, value|
      result.set_parameter(name, Puppet::Pops::Serialization::FromDataConverter.convert(value))
    end
    result.tag(*export['tags'].select { |tag| result.valid_tag?(tag) })
    result.collector_id = "#{export['host']}|#{export['type']}|#{export['title']}"
    result
  end
end
