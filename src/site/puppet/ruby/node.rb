# The store of exported resources keeps no nodes. Puppet may demand this class.
require 'puppet/indirector/code'

class Puppet::Node::Mgmt < Puppet::Indirector::Code
  desc 'Keeps nothing.'

  def find(_request); end

  def save(_request); end
end
