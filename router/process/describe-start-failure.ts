/** Turns startup errors into messages for the user. */

import { errorCode, errorText, WeaveError } from '../../lib/core/errors.ts';
import { describeBindError } from '../../lib/core/listen-address.ts';
import { chooseAdvice } from '../../lib/core/pod-advice.ts';
import type { RouterConfig } from '../options/router-config.ts';
import { formatResetCommand } from '../state/format-reset-command.ts';

/**
 * Returns the error message for a failed start, with a hint for common causes such as another
 * running router.
 */
export function describeStartFailure(error: unknown, config: RouterConfig): string {
  const isDenied = /\b(EACCES|EPERM)\b/.test(errorText(error));
  if (isDenied && process.getuid?.() !== 0) return `${errorText(error)}; run weaver as root`;
  if (config.host.length > 0 && /EADDRNOTAVAIL/i.test(`${errorCode(error)} ${errorText(error)}`)) {
    return `--host ${config.host.join(',')}: ${describeBindError('EADDRNOTAVAIL')}; see 'ip -br address'`;
  }
  if (!(error instanceof WeaveError)) return errorText(error);
  if (error.code === 'state-newer') {
    const discard = chooseAdvice(
      `run '${formatResetCommand(config.dbPrefix)}'`,
      'drain the node, delete its /var/lib/weave and reboot it',
    );
    return `${error.message}: install that version again, or ${discard} to discard it`;
  }
  const inUse = ['tcp-eaddrinuse', 'udp-port-in-use'].includes(error.code);
  if (!inUse) return error.message;
  const where =
    config.socketPath === null ? '' : ` ('weave status' connects to it at ${config.socketPath})`;
  return `${error.message}; is another router running on this host?${where}`;
}
