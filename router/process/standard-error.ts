/** Writes the daemon's log to standard error, with priority prefixes for the systemd journal. */
import { fstatSync } from 'node:fs';
import type { LogThreshold } from '../../lib/core/log.ts';

/** Syslog priority of each log level. Source: syslog(3). */
const PRIORITIES: Readonly<Record<LogThreshold, number>> = {
  error: 3,
  warning: 4,
  info: 6,
  debug: 7,
};

const isJournal = isJournalStream(process.env['JOURNAL_STREAM'] ?? '');

/** Maximum amount of text that waits for a stalled reader. */
const MAX_QUEUED_BYTES = 1 << 20;

export const isStandardErrorStalled = (): boolean =>
  process.stderr.writableLength > MAX_QUEUED_BYTES;

// A closed pipe or a full disk must not crash the daemon.
process.stderr.on('error', () => {});

/**
 * Writes one or more complete lines. Node writes them synchronously, so fatal errors appear before
 * the process exits. If a pipe or socket is full, it queues them instead of blocking the router.
 * For the journal, each line is prefixed with its priority; see sd-daemon(3).
 */
export function writeToStandardError(text: string, level: LogThreshold): void {
  const start = isJournal ? `<${PRIORITIES[level]}>` : '';
  process.stderr.write(text.replaceAll(/^(?=.)/gm, start));
}

/**
 * Returns whether standard error is connected to the systemd journal. It is not enough that
 * JOURNAL_STREAM is set, because a child process inherits the variable even if its output is
 * redirected.
 * @param stream The value of JOURNAL_STREAM, which is the device and inode number of the journal
 *   socket. See systemd.exec(5).
 */
function isJournalStream(stream: string): boolean {
  if (stream === '') return false;
  try {
    const { dev, ino } = fstatSync(process.stderr.fd, { bigint: true });
    return stream === `${dev}:${ino}`;
  } catch {
    return false;
  }
}
