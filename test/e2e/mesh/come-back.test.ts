/**
 * Tests that a host redials its neighbours immediately when its underlay changes, including
 * neighbours that are not configured as targets.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2       h2 targets h1's first address; h1 has no targets
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { reportDuration } from '../../support/durations.ts';
import {
  attachWorkloadPerHost,
  e2e,
  e2eOnBothPaths,
  PASSWORD,
  startMesh,
  waitFullMesh,
} from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import {
  addAddresses,
  defaultUnderlay,
  FAR,
  nftMatch,
  underlayAddresses,
} from '../../support/lab/underlay.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

const DEADLINE_MS = 5_000;

async function expectRecovery(what: string, from: Workload, to: Workload): Promise<void> {
  const startedMs = performance.now();
  await waitFor(`reply ${what}`, DEADLINE_MS, () => from.reaches(to.address));
  const tookMs = Math.round(performance.now() - startedMs);
  console.log(`back ${what} after ${tookMs} ms`);
  reportDuration('address-change-pause', tookMs);
}

/** Replaces the host's underlay addresses with ones that end in `number`. */
function renumber(host: Host, number: number): void {
  const addresses = addAddresses(underlayAddresses(number), 'eth0');
  host.lab.ip(host.netns, ['addr flush dev eth0 scope global', ...addresses]);
}

e2e("traffic resumes after a host's underlay address changes", [], async (lab) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  const [h1, h2] = hosts;
  await startMesh(hosts, { password: PASSWORD });
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('reply', 5_000, () => w1.reaches(w2.address));

  renumber(h1, 11);
  await expectRecovery('from a new address', w1, w2);
  renumber(h1, 12);
  await expectRecovery('from another one', w1, w2);
  // h2 accepts the first redial, whether or not it has detected the old connection's failure.
  // Over IPv6 it may see a clean close, because Linux keeps sending from a deleted address while
  // a route exists.
  const log = readFileSync(h2.router?.logPath ?? '', 'utf8');
  const code = defaultUnderlay() === '4' ? 'replaced-by-peer' : '(replaced|closed)-by-peer';
  const ended = new RegExp(`connection ended .* code=(${code}|socket-unacknowledged)`, 'g');
  assert.equal(log.match(ended)?.length, 2, log);

  await h1.stopRouter();
  renumber(h1, 13);
  await h1.startRouter({ password: PASSWORD });
  await expectRecovery('after a restart without targets', w1, w2);
});

e2eOnBothPaths(
  'a connection fails over to the second address of a peer when one NIC stops receiving',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    const device = 'eth1';
    lab.addVethPair({ netns: h1.netns, device }, { netns: h2.netns, device }, 1500);
    const far = underlayAddresses(1, defaultUnderlay(), FAR);
    lab.ip(h1.netns, addAddresses(far, device));
    lab.ip(h2.netns, addAddresses(underlayAddresses(2, defaultUnderlay(), FAR), device));
    await h1.startRouter({ password: PASSWORD });
    await h2.startRouter({ password: PASSWORD, peers: [h1.address, far[0]] });
    await waitFor('single connection', 10_000, async () => (await h2.connections()).length === 1);
    await waitFullMesh(hosts);
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('reply', 5_000, () => w1.reaches(w2.address));
    const isFirst = (await h2.waitEstablished(h1)).Address.includes(h1.address);
    // Drop packets without taking the link down, so that only a timeout can reveal the failure.
    lab.nft(
      h1.netns,
      `table inet silence {
        chain arrive {
          type filter hook prerouting priority -300;
          iifname "${isFirst ? 'eth0' : 'eth1'}" drop
        }
      }`,
    );
    await waitFor('a reply through the other NIC', 40_000, () => w1.reaches(w2.address));
    const other = isFirst ? far[0] : h1.address;
    assert.match((await h2.waitEstablished(h1)).Address, new RegExp(other));
  },
);

e2e(
  'a connection is re-established from a new source address when the route to a peer changes',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    const device = 'eth1';
    lab.addVethPair({ netns: h1.netns, device }, { netns: h2.netns, device }, 1300);
    const [[far], [farOther]] = [1, 2].map((number) =>
      underlayAddresses(number, defaultUnderlay(), FAR),
    ) as [[string], [string]];
    const service = defaultUnderlay() === '4' ? '192.0.2.1' : '2001:db8:3::1';
    lab.ip(h1.netns, [...addAddresses([far], device), `route add ${service} via ${h2.address}`]);
    lab.ip(h2.netns, [...addAddresses([farOther], device), `addr add ${service} dev lo`]);
    // Simulate a VPN that accepts packets only from the address that it assigned.
    lab.nft(
      h2.netns,
      `table inet vpn {
      chain arrive {
        type filter hook prerouting priority -300;
        iifname "eth1" ${nftMatch('saddr', far).replace('saddr', 'saddr !=')} drop
      }
    }`,
    );
    // Prevent h2 from dialling first over the interface that h1 no longer uses.
    lab.nft(
      h1.netns,
      `table inet calls {
      chain arrive {
        type filter hook prerouting priority -300;
        iifname "eth0" tcp dport 6783 drop
      }
    }`,
    );
    await h2.startRouter({ password: PASSWORD });
    await h1.startRouter({ password: PASSWORD, peers: [service] });
    await waitFullMesh(hosts);
    lab.ip(h1.netns, [`route replace ${service} via ${farOther}`]);
    await waitFor('connection from the new address', 20_000, async () =>
      (await h2.connections()).some(
        ({ Address, State }) => Address.includes(far) && State === 'established',
      ),
    );
  },
);
