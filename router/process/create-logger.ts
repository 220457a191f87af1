/**
 * Formats the daemon's log, one line per event. The text format matches Weave Net 2:
 *   INFO: 2022/04/06 12:30:00.123456 text key=value
 * The JSON format is pino's. Fields may contain data from peers, so control characters are escaped
 * to prevent log injection.
 * Source: spec/weave-net-2/cli.md 6 "Log line".
 */

import { createRequire } from 'node:module';
import type { Clock } from '../../lib/core/clock.ts';
import {
  createForwardingLogger,
  type LogFields,
  type Logger,
  type LogThreshold,
} from '../../lib/core/log.ts';
import { escapeUnprintable } from '../../lib/core/untrusted-text.ts';

export interface LogOptions {
  readonly level: LogThreshold;
  readonly format: 'text' | 'json';
}

interface LogDeps {
  readonly clock: Clock;
  /** Writes one complete line, including its newline. */
  readonly write: (line: string, level: LogThreshold) => void;
  /** Returns whether the reader is so far behind that lines must be dropped. */
  readonly isStalled?: () => boolean;
}

/** Fields whose values are always redacted. */
const SECRET_FIELDS = ['password', 'token', 'sessionKey', 'privateKey', 'key'];
const LEVELS = ['debug', 'info', 'warning', 'error'] as const;
const LABELS = { debug: 'DEBU', info: 'INFO', warning: 'WARN', error: 'ERRO' } as const;

export function createLogger(options: LogOptions, deps: LogDeps): Logger {
  const emit = options.format === 'json' ? jsonEmitter(deps) : textEmitter(deps);
  const lowest = LEVELS.indexOf(options.level);
  let droppedLines = 0;
  return createForwardingLogger((method, text, fields) => {
    const level = method === 'warn' ? 'warning' : method;
    if (LEVELS.indexOf(level) < lowest) return;
    if (deps.isStalled?.()) {
      droppedLines++;
      return;
    }
    if (droppedLines > 0)
      emit('error', 'dropped log lines because their reader stalled', { droppedLines });
    droppedLines = 0;
    emit(level, text, fields);
  });
}

type Emit = (level: LogThreshold, text: string, fields: LogFields) => void;

function textEmitter({ clock, write }: LogDeps): Emit {
  return (level, text, fields) => {
    const pairs = Object.entries(fields)
      .filter(([, value]) => value !== undefined)
      .map(([key, value]) => ` ${key}=${fieldText(key, value)}`)
      .join('');
    write(
      `${LABELS[level]}: ${timestamp(clock.wallMs())} ${escapeUnprintable(text)}${pairs}\n`,
      level,
    );
  };
}

function fieldText(key: string, value: LogFields[string]): string {
  if (SECRET_FIELDS.includes(key)) return '<redacted>';
  const text = String(value);
  // JSON.stringify does not escape DEL, C1 control characters or line separators.
  return /^[^\s"=\p{Cc}]+$/u.test(text)
    ? escapeUnprintable(text)
    : escapeUnprintable(JSON.stringify(text));
}

/** Formats a timestamp in local time, such as `2022/04/06 12:30:00.123456`. */
function timestamp(wallMs: number): string {
  const date = new Date(wallMs);
  const two = (number: number): string => String(number).padStart(2, '0');
  const micros = Math.floor((wallMs % 1000) * 1000);
  const day = `${date.getFullYear()}/${two(date.getMonth() + 1)}/${two(date.getDate())}`;
  const time = `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}`;
  return `${day} ${time}.${String(micros).padStart(6, '0')}`;
}

/**
 * Creates the JSON log writer. pino is loaded on demand, because it uses about 9 MB and most hosts
 * log text.
 */
function jsonEmitter({ clock, write }: LogDeps): Emit {
  const { pino } = createRequire(import.meta.url)('pino') as typeof import('pino');
  let current: LogThreshold = 'info';
  const logger = pino(
    {
      level: 'debug',
      base: null,
      messageKey: 'message',
      redact: { paths: SECRET_FIELDS, censor: '<redacted>' },
      formatters: { level: (label) => ({ level: label === 'warn' ? 'warning' : label }) },
      timestamp: () => `,"time":"${new Date(clock.wallMs()).toISOString()}"`,
    },
    // JSON does not escape C1 control characters, which terminals interpret. Escaping them does not
    // change the parsed value.
    { write: (line: string) => write(`${escapeUnprintable(line.trimEnd())}\n`, current) },
  );
  return (level, text, fields) => {
    // Log bigints as strings, because JSON numbers cannot represent all 64-bit integers.
    const plain = Object.fromEntries(
      Object.entries(fields).map(([k, v]) => [k, typeof v === 'bigint' ? String(v) : v]),
    );
    current = level;
    logger[level === 'warning' ? 'warn' : level](plain, text);
  };
}
