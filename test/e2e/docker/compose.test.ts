/**
 * Runs three services from one Compose file on two hosts, each with its own Docker daemon.
 *
 *   web, db ── dockerd ── [h1] router ══ [h2] router ── dockerd ── job
 *
 * @tools docker docker-compose iptables
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e, PASSWORD } from '../../support/e2e.js';
import { DockerHost, IMAGE } from '../../support/lab/docker.js';
import type { Host } from '../../support/lab/host.js';
import { switchedHosts } from '../../support/lab/topologies.js';
import { runOk } from '../../support/shell.js';
import { waitFor } from '../../support/wait.js';

const SOON_MS = 20_000;
const SERVICES = ['web', 'db', 'job'];
/** The all-hosts multicast group. Containers reply to pings to it if the sysctl below is set. */
const GROUP = '224.0.0.1';
const ANSWERS = { 'net.ipv4.icmp_echo_ignore_broadcasts': '0' };

/**
 * Builds the Compose file from docs/docker.md. It sets the DNS server itself, because the test has
 * no daemon.json.
 */
const composeFile = (dns: string): string =>
  JSON.stringify({
    version: '3.7',
    services: Object.fromEntries(
      SERVICES.map((name) => [
        name,
        {
          image: IMAGE,
          command: 'sleep 1000',
          sysctls: ANSWERS,
          dns: [dns],
          dns_search: ['shop.weave.local'],
        },
      ]),
    ),
    networks: { default: { name: 'weave', external: true } },
  });

e2e(
  'Compose services reach each other by name across hosts',
  ['docker-compose'],
  async (lab, t) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    await DockerHost.with(t, h1, async (first) => {
      await DockerHost.with(t, h2, async (second) => {
        const range = ['--ipalloc-range', '10.36.0.0/16', '--resolv-conf='];
        await h1.startRouter({ password: PASSWORD, args: [...range, ...first.routerArgs] });
        await h2.startRouter({
          password: PASSWORD,
          args: [...range, ...second.routerArgs],
          peers: [h1.address],
        });
        await h1.waitEstablished(h2);
        const up = async (host: Host, docker: DockerHost, ...services: string[]): Promise<void> => {
          await waitFor('the Docker network weave', SOON_MS, async () => {
            return (await docker.docker('network', 'inspect', 'weave')).code === 0;
          });
          const dns = (await host.weaveOk('expose')).trim();
          const file = join(host.folder, 'compose.yaml');
          writeFileSync(file, composeFile(dns));
          const command = ['docker-compose', '-p', 'shop', '-f', file, 'up', '-d', ...services];
          await runOk(command, { env: { DOCKER_HOST: `unix://${docker.socket}` } });
        };
        await up(h1, first, 'web', 'db');
        await up(h2, second, 'job');
        const reaches = (docker: DockerHost, from: string, to: string): Promise<true> =>
          waitFor(`${from} to reach ${to}`, SOON_MS, async () => {
            const reply = await docker.exec(`shop_${from}_1`, 'ping', '-c', '1', '-w', '5', to);
            return / 0% packet loss/.test(reply);
          });
        await reaches(first, 'web', 'db');
        await reaches(first, 'db', 'job');
        await reaches(second, 'job', 'web');

        const address = await second.addressOf('shop_job_1');
        await waitFor('reply to multicast from the other host', SOON_MS, async () => {
          const replies = await first.exec('shop_web_1', 'ping', '-c', '3', '-w', '5', GROUP);
          return replies.includes(`from ${address}:`);
        });

        const listed: { name: string; host: string; dnsNames: string[] }[] = JSON.parse(
          await h1.weaveOk('ps', '--output=json'),
        );
        assert.deepEqual(
          listed.map(({ name, host, dnsNames }) => `${name} ${host} ${dnsNames[0]}`),
          [
            'shop_db_1 host1 db.shop.weave.local',
            'shop_job_1 host2 job.shop.weave.local',
            'shop_web_1 host1 web.shop.weave.local',
          ],
        );
        await h1.weaveOk('allow', 'web.shop', 'db.shop');
        const db = await first.addressOf('shop_db_1');
        await waitFor('the denied flow, named by its services', SOON_MS, async () => {
          await second.exec('shop_job_1', 'ping', '-c', '1', '-w', '1', db);
          return (await h1.weaveOk('allow')).includes('job.shop -> db.shop icmp');
        });
      });
    });
  },
);
