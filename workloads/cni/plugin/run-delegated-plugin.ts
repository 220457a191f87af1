/** Runs another CNI plugin. Source: CNI specification 1.1.0 section 4. */
import { spawn } from 'node:child_process';
import { accessSync, constants } from 'node:fs';
import { join } from 'node:path';
import { CniError, CniErrorCode } from '../../../lib/api/cni-endpoint.ts';

type Environment = Readonly<Record<string, string | undefined>>;

/**
 * Runs a plugin from CNI_PATH and returns its standard output.
 * @throws {CniError} If the plugin fails or cannot be started.
 */
export function runDelegatedPlugin(
  type: string,
  command: string,
  stdin: string,
  env: Environment,
): Promise<string> {
  const binary = findPlugin(type, env['CNI_PATH'] ?? '');
  return new Promise((resolve, reject) => {
    const child = spawn(binary, [], {
      env: { ...env, CNI_COMMAND: command },
      stdio: ['pipe', 'pipe', 'inherit'],
    });
    let stdout = '';
    child.stdout.setEncoding('utf8').on('data', (chunk: string) => {
      stdout += chunk;
    });
    child.once('error', (error) => {
      reject(new CniError(CniErrorCode.io, `cannot run the CNI plugin ${type}: ${error.message}`));
    });
    child.once('close', (code) => {
      if (code === 0) resolve(stdout);
      else reject(parsePluginError(type, stdout));
    });
    // Ignore write errors, because a plugin may exit without reading its input. The exit code
    // reports the result.
    child.stdin.on('error', () => {}).end(stdin);
  });
}

function findPlugin(type: string, path: string): string {
  const directories = path.split(':').filter((directory) => directory !== '');
  const isName = !type.includes('/');
  const found = directories
    .map((directory) => join(directory, type))
    .find((file) => isName && isExecutable(file));
  if (found !== undefined) return found;
  const text = `ipam.type: plugin "${type}" not found in CNI_PATH (${path})`;
  throw new CniError(
    CniErrorCode.invalidConfig,
    text,
    'install the plugin in one of the CNI_PATH directories',
  );
}

function isExecutable(file: string): boolean {
  try {
    accessSync(file, constants.X_OK);
    return true;
  } catch {
    return false;
  }
}

function parsePluginError(type: string, stdout: string): CniError {
  try {
    const { code, msg, details } = JSON.parse(stdout) as Record<string, unknown>;
    const number = typeof code === 'number' ? code : CniErrorCode.failed;
    return new CniError(number, `${type}: ${String(msg)}`, details ? String(details) : '');
  } catch {
    return new CniError(
      CniErrorCode.failed,
      `the plugin ${type} failed without returning a valid error message`,
    );
  }
}
