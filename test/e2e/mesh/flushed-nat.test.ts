/**
 * Tests a NAT that forgets its connections. UDP gets its former port again, so only the kernel's
 * TCP timeout shows that the session's connection is dead.
 *
 * @suite release
 * @tools conntrack dig
 */
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { Internet } from '../../support/lab/sites.ts';
import { Workload } from '../../support/lab/workload.ts';
import { PingStream } from '../../support/traffic/ping-stream.ts';
import { waitFor } from '../../support/wait.ts';

/** Shorter than the 60 s after which a session without messages ends anyway. */
const DEADLINE_MS = 25_000;
const OPTIONS = { password: PASSWORD, args: ['--ipalloc-range=10.32.0.0/24'] };

e2e(
  'new names spread both ways after a strict NAT is flushed',
  ['conntrack', 'dig'],
  async (lab) => {
    lab.hasDns = true;
    const internet = new Internet(lab);
    const [cloud, home] = [internet.addSite('cloud'), internet.addSite('strict')];
    await cloud.host.startRouter(OPTIONS);
    await home.host.startRouter({ ...OPTIONS, peers: [cloud.publicAddress()] });
    const [web, db] = [
      await Workload.join(home.host, 'web'),
      await Workload.join(cloud.host, 'db'),
    ];
    await waitFor('the first reply', DEADLINE_MS, () => web.reaches(db.address));
    const ping = new PingStream(
      lab.start(web.netns, ['ping', '-Dn', '-i.1', db.address], { label: 'ping' }),
    );

    for (const [from, to] of [
      [cloud.host, home.host],
      [home.host, cloud.host],
    ] as const) {
      const name = `on-${from.label}`;
      home.flushNat();
      const { address } = await Workload.join(from, name, '--name', name);
      await waitFor(`the name ${name}`, DEADLINE_MS, async () => {
        const dig = ['dig', '+short', '+tries=1', '-p6787', '@127.0.0.1', `${name}.weave.local`];
        return (await lab.exec(to.netns, dig)).stdout.trim() === address;
      });
      const spreadAtMs = Date.now();
      await waitFor('further replies', DEADLINE_MS, () => ping.countSince(spreadAtMs) >= 20);
    }
  },
);
