profile::daemon::greeting: hello
