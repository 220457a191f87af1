/** Builds the environment for the router process that `weave launch` starts. */
import type { LaunchRequest } from '../host-actions.ts';

/**
 * Returns the environment for the router process. The network password is passed in the
 * environment, which only root and the process itself can read. The router clears the variable on
 * startup.
 */
export function buildDaemonEnvironment(request: LaunchRequest): NodeJS.ProcessEnv {
  const { WEAVE_PASSWORD: _given, ...env } = process.env;
  return request.password === null ? env : { ...env, WEAVE_PASSWORD: request.password };
}
