/** Writes the daemon's log to standard error, with priority prefixes for the systemd journal. */
import { fstatSync, writeSync } from 'node:fs';
import type { LogThreshold } from '../../lib/core/log.js';

/** Syslog priority of each log level. Source: syslog(3). */
const PRIORITIES: Readonly<Record<LogThreshold, number>> = {
  error: 3,
  warning: 4,
  info: 6,
  debug: 7,
};

const isJournal = isJournalStream(process.env['JOURNAL_STREAM'] ?? '');

/**
 * Writes one or more complete lines. The write is synchronous so that fatal errors appear before
 * the process exits. For the journal, each line is prefixed with its priority; see sd-daemon(3).
 */
export function writeToStandardError(text: string, level: LogThreshold): void {
  try {
    const start = isJournal ? `<${PRIORITIES[level]}>` : '';
    writeSync(process.stderr.fd, text.replaceAll(/^(?=.)/gm, start));
  } catch {
    // A closed pipe or a full disk must not crash the daemon.
  }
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
