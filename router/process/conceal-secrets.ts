/**
 * Hides secrets of this process from other users and from child processes. Must run before anything
 * else of the daemon. The reasoning is in options/password.ts.
 */
import { settingsFromArguments } from '../options/option-sources.js';
import { PASSWORD_VARIABLE, redactArguments } from '../options/password.js';

/** Arguments and environment as they were given, secrets included. */
export interface GivenSecrets {
  readonly argv: readonly string[];
  readonly env: Readonly<Record<string, string | undefined>>;
}

/**
 * For another process that is to do the same: every user could read a password among its arguments
 * until it has hidden them, so it gets it in the environment.
 */
export function inEnvironment({ argv, env }: GivenSecrets): GivenSecrets {
  const { settings } = settingsFromArguments(argv);
  const password = settings.findLast(({ option }) => option === 'password')?.value ?? '';
  if (password === '') return { argv, env };
  // A file among the arguments would take precedence over the variable.
  const isPassword = (word: string | undefined): boolean => /^--password(-file)?$/.test(word ?? '');
  const others = argv.filter(
    (word, i) => !isPassword(word.split('=', 1)[0]) && !isPassword(argv[i - 1]),
  );
  return { argv: others, env: { ...env, [PASSWORD_VARIABLE]: password } };
}

/**
 * Overwrites the argument memory through the process title, replaces the secrets in process.argv
 * and drops the password variable from the environment.
 * @param title e.g. `weaver`: what process lists show from now on.
 * @returns the original values; keep them no longer than needed.
 */
export function concealSecrets(title: string): GivenSecrets {
  const given = { argv: process.argv.slice(2), env: { ...process.env } };
  process.title = title;
  process.argv.splice(2, Infinity, ...redactArguments(given.argv));
  delete process.env[PASSWORD_VARIABLE];
  return given;
}
