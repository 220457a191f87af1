/**
 * Refuses commands that are meant for another host. Weave Net 2 acted on the host that DOCKER_HOST
 * names, so an old script could otherwise stop or reset the wrong router.
 */
import { hostname, networkInterfaces } from 'node:os';
import { CliCommandError, EXIT_CODES } from './command-interface.ts';

/** Throws a `CliCommandError` if the value of DOCKER_HOST names a host other than this one. */
export function assertLocalDockerHost(dockerHost = ''): void {
  // Docker reads an address without a scheme as TCP.
  const [, ipv6, host = ipv6] =
    /^(?:(?:tcp|ssh):\/\/|(?!\w+:\/\/))(?:.*@)?(?:\[(.+)\]|([^:/]+))/.exec(dockerHost) ?? [];
  if (host === undefined || /^127\.[\d.]+$/.test(host)) return;
  const addresses = Object.values(networkInterfaces()).flatMap((list = []) =>
    list.map(({ address }) => address),
  );
  if (['localhost', '0.0.0.0', hostname(), ...addresses].includes(host)) return;
  throw new CliCommandError(
    `DOCKER_HOST points to ${host}, but weave only controls the host that it runs on; run the command there, or run 'unset DOCKER_HOST' to act on this host`,
    EXIT_CODES.badInput,
  );
}
