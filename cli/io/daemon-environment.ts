/** Environment of a router that `weave launch` starts. */
import type { LaunchRequest } from '../host-actions.js';

/**
 * Contains the password, because only root and the process itself can read its environment. The
 * router removes it at once.
 */
export function daemonEnvironment(request: LaunchRequest): NodeJS.ProcessEnv {
  const { WEAVE_PASSWORD: _given, ...env } = process.env;
  return request.password === null ? env : { ...env, WEAVE_PASSWORD: request.password };
}
