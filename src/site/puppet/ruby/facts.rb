# The store of exported resources gets the facts of a compilation. Deferred values need them again.
require 'puppet/indirector/code'

class Puppet::Node::Facts::Mgmt < Puppet::Indirector::Code
  desc 'Keeps the last facts in memory.'

  class << self
    attr_accessor :last
  end

  def find(_request); end

  def save(request)
    self.class.last = request.instance
  end
end
