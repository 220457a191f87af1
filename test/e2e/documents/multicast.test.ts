/**
 * Runs the sender and listener commands from examples/multicast/README.md as they are written.
 *
 * @tools gstreamer iperf
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { projectRoot } from '../../support/vectors.ts';
import { waitFor } from '../../support/wait.ts';

const LIMIT_MS = 20_000;
/** The group 239.1.2.3 as it appears in /proc/net/igmp. */
const MEMBERSHIP = '030201EF';
const document = readFileSync(join(projectRoot, 'examples/multicast/README.md'), 'utf8');

/** The output that each program's listener prints once it has received data. */
const PROGRAMS = {
  iperf: / \d+\/ *\d+ \(/,
  'gst-launch-1.0': /JpegDec.*src: caps = video/,
} as const;

for (const [program, received] of Object.entries(PROGRAMS)) {
  e2e(
    `${program} receives multicast traffic from a sender on another host`,
    [program],
    async (lab) => {
      const { hosts } = switchedHosts(lab, 2);
      await startMesh(hosts, { password: PASSWORD });
      const [sender, listener] = await attachWorkloadPerHost(hosts);
      assert.ok(sender !== undefined && listener !== undefined);
      const blocks = [...document.matchAll(/^```sh\n(.*?)^```$/gms)].map(([, text = '']) => text);
      const lines = blocks.find((text) => text.startsWith(`${program} `))?.replaceAll('\\\n', '');
      const [listen = '', send = ''] = lines?.split('\n') ?? [];
      const options = program === 'iperf' ? '' : ' -v';
      const argv = (command: string): string[] => ['sh', '-c', `exec ${command}`];
      const output = lab.start(listener.netns, argv(listen + options), { label: 'listener' });
      await waitFor('the multicast group membership', LIMIT_MS, async () => {
        const { stdout } = await lab.exec(listener.netns, ['cat', '/proc/net/igmp']);
        return stdout.includes(MEMBERSHIP);
      });
      lab.start(sender.netns, argv(send), { label: 'sender' });
      const hasReceived = (): boolean => received.test(readFileSync(output.logPath, 'utf8'));
      await waitFor('the multicast datagram', LIMIT_MS, hasReceived);
    },
  );
}
