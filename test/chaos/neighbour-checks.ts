/** Checks that the other programs on each host keep their settings and their traffic. */
import { formatProbe, listNeighbourProbes, type Neighbour } from '../support/lab/neighbours.ts';
import { floatingAddress, gatewayOf, privateAddress } from './environment.ts';
import { expectInternet } from './expected-traffic.ts';
import { type Host, type Model, publicAddress } from './model.ts';
import type { Sandbox } from './sandbox.ts';
import { type Check, violation } from './violation.ts';

function checkNeighbour(sandbox: Sandbox, host: Host, name: Neighbour): Check {
  const isPublic = host.siteKind === 'public';
  const enter = {
    host: `on ${host.id}`,
    lan: `ip netns exec ${isPublic ? 'outsider' : gatewayOf(host)}`,
    provider: 'on_provider',
  };
  const probes = listNeighbourProbes(name, {
    number: Number(host.id.slice(-1)),
    address: isPublic ? publicAddress(host) : privateAddress(host),
    floatingAddress: floatingAddress(host),
  });
  const subject = `${name} on ${host.id}`;
  return async () => {
    const results = probes.map(async ({ from, call, expected }) => {
      const command = `${enter[from]} ${formatProbe(call)}`;
      const { output } = await sandbox.run(command);
      const detail = `'${call}' from the ${from} prints '${output}' instead of ${expected}`;
      return expected.test(output) ? [] : [violation(`neighbour-broken:${name}`, subject, detail)];
    });
    const broken = (await Promise.all(results)).flat();
    if (broken.length > 0) return broken;
    const { output } = await sandbox.run(`compare_neighbour ${host.id} ${name}`);
    return output === '' ? [] : [violation(`neighbour-changed:${name}`, subject, output)];
  };
}

export const listNeighbourChecks = (sandbox: Sandbox, model: Model): Check[] =>
  model.hosts
    .filter(({ isPowered }) => isPowered)
    .flatMap((host) =>
      host.neighbours
        // The operator has asked to block the Internet while the exit node is unavailable.
        .filter((name) => name !== 'tailscale' || expectInternet(model, host).result === 'open')
        .map((name) => checkNeighbour(sandbox, host, name)),
    );
