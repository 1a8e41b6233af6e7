// The job-control helper with which `command-group.ts` starts the child command of `kvctl lock`,
// `elect` or `watch --exec` when kvctl runs in a terminal.

// Perl's variable for the raw waitpid status. The usual $? does not show that a command was
// stopped.
const WAIT_STATUS = '${^CHILD_ERROR_NATIVE}';

/**
 * A Perl script that runs a command as the terminal's foreground job, as interactive shells do.
 * Node.js cannot do this, because it has no tcsetpgrp. Perl ships with Debian and macOS.
 *
 * The command has its own process group, so the kernel sends Ctrl-C and Ctrl-Z to it and not to
 * kvctl. When the command stops or exits, the script returns the terminal to kvctl's process group,
 * so that the user's shell can continue. When the command stops, the script stops that group too,
 * or the shell would keep waiting for kvctl.
 *
 * The script writes these lines to kvctl on file descriptor 3:
 *
 * - `started PID`: the command's process was created.
 * - `failed ERRNO`: the command could not be executed.
 * - `stopped`: the command was stopped. kvctl responds with one byte when it may continue.
 * - `ended WAIT_STATUS HAD_TERMINAL`: the command exited with this waitpid status. HAD_TERMINAL is 1
 *   if it was in the foreground.
 *
 * The script forks the command, and then loops, waiting for the command to stop or exit. If the
 * command stopped, the script stops kvctl too, unless the command was in the background and kvctl
 * is in the foreground, as after `fg`. It later continues the command. Names in the script:
 *
 * - `$own`: kvctl's process group. `$pid` is both the command's process and its group.
 * - `has(GROUP)`: whether that group has the terminal, that is, is in the foreground.
 * - `$had`: whether the command had the terminal when it stopped or exited.
 * - `kill(SIGNAL, 0)`: signals kvctl's process group, which includes the script itself.
 * - `select(undef, undef, undef, 0.1)`: sleeps for 0.1 seconds.
 */
export const TERMINAL_JOB_SCRIPT = String.raw`
use strict;
use Fcntl;
use POSIX ':sys_wait_h';

open(my $terminal, '+<', '/dev/tty') or exit 1;
open(my $kvctl, '+<&=', 3) or exit 1;
fcntl($kvctl, F_SETFD, FD_CLOEXEC);
my ($fd, $own) = (fileno($terminal), getpgrp);
sub has { return POSIX::tcgetpgrp($fd) == $_[0] }

# Ignore these signals, which kvctl passes on to the command. Use handlers for that: exec resets
# handlers, but 'IGNORE' would also hold for the command.
$SIG{$_} = sub { } for qw(HUP INT QUIT TERM USR1 USR2);
# Otherwise tcsetpgrp would stop us whenever we are in the background.
$SIG{TTOU} = 'IGNORE';

my $pid = fork // exit 1;
if ($pid == 0) {
  setpgrp(0, 0);
  POSIX::tcsetpgrp($fd, $$) if has($own);
  $SIG{TTOU} = 'DEFAULT';
  delete $ENV{PERL_BADLANG};
  exec { $ARGV[0] } @ARGV;
  syswrite($kvctl, 'failed ' . ($! + 0) . "\n");
  POSIX::_exit(127);
}
setpgrp($pid, $pid);
syswrite($kvctl, "started $pid\n");

while (1) {
  next if waitpid($pid, WUNTRACED) != $pid;
  my $status = ${WAIT_STATUS};
  # SIGSTOP does not come from the terminal. Whoever sent it will also continue the command.
  next if WIFSTOPPED($status) && WSTOPSIG($status) == POSIX::SIGSTOP;
  my $had = has($pid);
  POSIX::tcsetpgrp($fd, $own) if $had;
  if (!WIFSTOPPED($status)) {
    syswrite($kvctl, "ended $status " . ($had ? 1 : 0) . "\n");
    exit;
  }
  if ($had || !has($own)) {
    kill(WSTOPSIG($status), 0);
    # We do not stop if there is no shell that could continue us. Then wait, to avoid a busy loop.
    select(undef, undef, undef, 0.1);
  }
  syswrite($kvctl, "stopped\n");
  exit if !sysread($kvctl, my $answer, 1);
  POSIX::tcsetpgrp($fd, $pid) if has($own);
  kill('CONT', -$pid);
}
`;
