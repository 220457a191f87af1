/** Decides what `weave launch` has to change about a router that is already running. */
import type { RequestedSettings, RouterSettings } from '../lib/api/settings-endpoint.ts';
import { CliCommandError, EXIT_CODES } from './command-interface.ts';

const STOP_FIRST = "run 'weave stop' first";
const LEAVE_FIRST = "run 'weave reset' first, which removes this host from its network";
const RESET_FIRST =
  "run 'weave reset' on all hosts first, which disconnects their workloads, because all hosts must use the same addresses";

/** The options that a take-over cannot change safely, each with the way to change it. */
const FIXED_OPTIONS: Readonly<Record<string, string>> = {
  'ipalloc-range': RESET_FIRST,
  'ipalloc-range6': RESET_FIRST,
  'ipalloc-default-subnet': RESET_FIRST,
  name: LEAVE_FIRST,
  port: `${STOP_FIRST}, and make sure that the other hosts dial the new port`,
  'db-prefix': STOP_FIRST,
  socket: STOP_FIRST,
  'weave-bridge': LEAVE_FIRST,
};

const refuse = (reason: string): CliCommandError =>
  new CliCommandError(`Weave Net is already running ${reason}`, EXIT_CODES.alreadyRunning);

/**
 * Returns the names of the settings that a restart would change. The list is empty if the router
 * already has every setting that was given, even if it was started with further ones.
 * @throws {CliCommandError} If the request cannot be applied to the running router.
 */
export function listSettingsToApply(
  requested: RequestedSettings,
  running: RouterSettings,
): readonly string[] {
  if (running.options['kubernetes'] === 'true') {
    throw refuse('as part of a Kubernetes cluster; change its settings in the DaemonSet');
  }
  const differing = Object.keys(requested.options).filter(
    (name) => name in running.options && requested.options[name] !== running.options[name],
  );
  const password = listPasswordChanges(requested, running);
  if (password.length === 0 && !differing.some((name) => requested.givenOptions.includes(name)))
    return [];
  const fixed = differing.find((name) => name in FIXED_OPTIONS);
  if (fixed === undefined) return [...differing, ...password];
  throw refuse(
    requested.givenOptions.includes(fixed)
      ? `with another --${fixed}, so nothing was changed. To change that option, ${FIXED_OPTIONS[fixed]}`
      : `with a --${fixed} that a restart would lose, so nothing was changed. Repeat that option too`,
  );
}

function listPasswordChanges(requested: RequestedSettings, running: RouterSettings): string[] {
  const { passwordCaKey, passwordFile, givenOptions } = requested;
  const { caKeys, role } = running.standing;
  if (caKeys.length === 0) {
    if (passwordCaKey === null && passwordFile === null) return [];
    throw refuse(
      `without encryption, so nothing was changed. To use a password, ${STOP_FIRST} on all hosts. To stay unencrypted, add --password=`,
    );
  }
  if (![null, running.passwordCaKey, ...caKeys].includes(passwordCaKey)) {
    throw refuse(
      `with another password, so nothing was changed. To change the network's password, run 'weave password rotate' on an admin. To move this host to another network, ${STOP_FIRST}`,
    );
  }
  const isPromotion = role === 'worker' && passwordCaKey === caKeys[0];
  const isMoved =
    givenOptions.includes('password-file') && ![null, running.passwordFile].includes(passwordFile);
  return [...(isPromotion ? ['password'] : []), ...(isMoved ? ['password-file'] : [])];
}
