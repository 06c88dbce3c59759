# The store of exported resources keeps no facts. Puppet demands this class.
require 'fileutils'
require 'puppet/indirector/code'

# mgmt removes the store, unless a signal has ended it during the compilation.
parent = Process.ppid
own = Process.pid
at_exit { FileUtils.rm_rf(ENV.fetch('MGMT_PUPPET_STORE')) if Process.pid == own && Process.ppid != parent }

class Puppet::Node::Facts::Mgmt < Puppet::Indirector::Code
  desc 'Keeps nothing.'

  def find(_request); end

  def save(_request); end
end
