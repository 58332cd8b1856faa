# Usage: with-lock.py SECONDS LOCK_FILE COMMAND...
#
# Waits for the lock of dpkg or rpm, and runs the command. By themselves, both fail at once if the lock is taken.
# A process keeps its locks across exec, so no other program can take the lock in between.
import fcntl
import os
import signal
import sys

seconds, path, command = int(sys.argv[1]), sys.argv[2], sys.argv[3:]


def give_up(*_):
    sys.exit("Another program has held %s for %d seconds. Let it finish, or raise fanout_wait_seconds." % (path, seconds))


lock = os.open(path, os.O_RDWR | os.O_CREAT, 0o640)
fcntl.fcntl(lock, fcntl.F_SETFD, 0)  # Otherwise exec closes the file.
signal.signal(signal.SIGALRM, give_up)
signal.alarm(seconds)
fcntl.lockf(lock, fcntl.LOCK_EX)
signal.alarm(0)

signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Python ignores it, and the command would inherit that.
os.execvp(command[0], command)
