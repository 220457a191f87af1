/**
 * Runs the manual's commands that let Tailscale's devices reach workloads, on a crowded home.
 *
 * @tools busybox dnsmasq docker iptables socat tailscale ufw wireguard
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e } from '../../support/e2e.ts';
import { findTokens } from '../../support/lab/clones.ts';
import { removeContainers } from '../../support/lab/compose-hosts.ts';
import { bootCrowd } from '../../support/lab/crowded-host.ts';
import { NEIGHBOUR_PROGRAMS, NEIGHBOURS_SCRIPT } from '../../support/lab/neighbours.ts';
import { projectRoot } from '../../support/vectors.ts';
import { waitFor } from '../../support/wait.ts';

const SOON_MS = 30_000;

e2e("Tailscale's devices reach workloads through a host", NEIGHBOUR_PROGRAMS, async (lab, t) => {
  const page = readFileSync(join(projectRoot, 'docs/routes.md'), 'utf8');
  const commands = /## Beside another VPN.*?```sh\n(.*?)```/s.exec(page)?.[1] ?? assert.fail();
  const crowd = await bootCrowd(lab, t);
  if (crowd === null) return;
  const { server, home } = crowd;
  const hosts = [server, home];
  for (const { machine } of hosts) machine.installPrograms();
  await Promise.all(hosts.map((host) => host.start()));
  const [token] = findTokens((await server.machine.type('weave launch')).output);
  await home.machine.ok(`echo ${token} | weave join ${server.address}`);

  await home.machine.ok(
    `set -e; tailscale() { ${NEIGHBOURS_SCRIPT} tailscale "$@"; }\n${commands}`,
  );
  await home.probe({ from: 'provider', call: 'tailscale set --accept-routes', expected: /^/ });
  const countDenied = async (): Promise<number> => {
    const counter = await home.machine.ok('nft list counter inet weave outsider-denied');
    return Number(/packets (\d+)/.exec(counter)?.[1]);
  };
  for (const [{ machine }, number] of [
    [server, 1],
    [home, 3],
  ] as const) {
    const address = (await machine.ok('ip netns add web; weave attach web')).trim();
    await machine.ok(`ip netns exec web ${NEIGHBOURS_SCRIPT} serve 7000`);
    const expected = new RegExp(`^${number} 10\\.`);
    await waitFor(`the workload ${address}`, SOON_MS, async () => {
      await home.probe({ from: 'provider', call: `ask ${address} 7000`, expected });
      return true;
    });
    // The same machine gets no further as the provider of the home's Internet VPN.
    const deniedBefore = await countDenied();
    const call = `ask_through_wg_quick 3 ${address} 7000`;
    await home.probe({ from: 'provider', call, expected: /^closed$/ });
    assert.ok((await countDenied()) > deniedBefore);
  }
  await removeContainers(hosts.map(({ machine }) => machine));
});
