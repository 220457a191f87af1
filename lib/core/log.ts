/**
 * The logger interface. Each entry is a constant message plus fields. Use error for failures, warn
 * for potential failures, info for infrequent state changes, and debug for details. Never log keys
 * or passwords.
 */
export type LogFields = Readonly<
  Record<string, string | number | boolean | bigint | null | undefined>
>;

export interface Logger {
  error(text: string, fields?: LogFields): void;
  warn(text: string, fields?: LogFields): void;
  info(text: string, fields?: LogFields): void;
  debug(text: string, fields?: LogFields): void;
}

export const silentLogger: Logger = {
  error: () => {},
  warn: () => {},
  info: () => {},
  debug: () => {},
};

export type LogLevel = keyof Logger;

/** The minimum severity to log, spelled as in `--log-level`. */
export type LogThreshold = 'debug' | 'info' | 'warning' | 'error';

/** A logger that delegates to another logger, which can be replaced at runtime. */
export class SwitchableLogger implements Logger {
  target: Logger;

  constructor(target: Logger) {
    this.target = target;
  }

  error(text: string, fields?: LogFields): void {
    this.target.error(text, fields);
  }

  warn(text: string, fields?: LogFields): void {
    this.target.warn(text, fields);
  }

  info(text: string, fields?: LogFields): void {
    this.target.info(text, fields);
  }

  debug(text: string, fields?: LogFields): void {
    this.target.debug(text, fields);
  }
}

/**
 * Creates a logger for a worker thread. It forwards each entry to the thread that writes the log.
 */
export function createForwardingLogger(
  send: (level: LogLevel, text: string, fields: LogFields) => void,
): Logger {
  const at =
    (level: LogLevel) =>
    (text: string, fields: LogFields = {}): void =>
      send(level, text, fields);
  return { error: at('error'), warn: at('warn'), info: at('info'), debug: at('debug') };
}
