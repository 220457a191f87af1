/**
 * Hides this process's secrets from other users and from child processes. It must run before any
 * other daemon code. See options/load-password.ts for the rationale.
 */

import { PASSWORD_ENV_VAR_NAME, redactArguments } from './load-password.ts';
import { parseCommandLineSettings } from './option-sources.ts';

/** The original arguments and environment, including secrets. */
export interface UnredactedArgsAndEnv {
  readonly argv: readonly string[];
  readonly env: Readonly<NodeJS.ProcessEnv>;
}

/**
 * Returns the arguments and environment for a child process, with the password moved from the
 * arguments to the environment. Any local user could read a password in the arguments.
 */
export function movePasswordToEnvironment({
  argv,
  env,
}: UnredactedArgsAndEnv): UnredactedArgsAndEnv {
  const { settings } = parseCommandLineSettings(argv);
  const password = settings.findLast(({ option }) => option === 'password')?.value ?? '';
  if (password === '') return { argv, env };
  // Remove --password-file too, because it would take precedence over the environment variable.
  const isPassword = (argument: string | undefined): boolean =>
    /^--password(-file)?$/.test(argument ?? '');
  const others = argv.filter(
    (argument, i) => !isPassword(argument.split('=', 1)[0]) && !isPassword(argv[i - 1]),
  );
  return { argv: others, env: { ...env, [PASSWORD_ENV_VAR_NAME]: password } };
}

/**
 * Hides the password from other processes. It overwrites the command line by setting the process
 * title, redacts `process.argv`, and removes the password from the environment.
 * @param title The name that process listings will show, such as `weaver`.
 * @returns The original arguments and environment, which still contain the secrets.
 */
export function concealSecrets(title: string): UnredactedArgsAndEnv {
  const given = { argv: process.argv.slice(2), env: { ...process.env } };
  process.title = title;
  process.argv.splice(2, Infinity, ...redactArguments(given.argv));
  delete process.env[PASSWORD_ENV_VAR_NAME];
  return given;
}
