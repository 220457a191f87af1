/** Tests how Compose's labels are read. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseComposeProject, parseComposeReplica } from '../../../../lib/core/compose-labels.ts';
import { isValidHostnameLabel } from '../../../../lib/core/domain-name.ts';

const labels = (given: Record<string, string>): Record<string, string> =>
  Object.fromEntries(
    Object.entries(given).map(([key, text]) => [`com.docker.compose.${key}`, text]),
  );

test('projects with different names get different valid DNS labels', () => {
  const long = 'a'.repeat(70);
  const names = [
    'shop',
    'my_shop',
    'my-shop',
    'shop-',
    'shop--',
    'Shop',
    'sh.op',
    '-',
    long,
    `${long}b`,
  ];
  const projects = names.map((project) => parseComposeProject(labels({ project })) ?? '');
  assert.deepEqual(projects.slice(0, 3), names.slice(0, 3));
  assert.ok(projects.every(isValidHostnameLabel), `${projects}`);
  assert.equal(new Set(projects).size, names.length);
});

test('a replica has a number, a one-off container has none, and the labels of an image count for nothing', () => {
  const image = { project: 'shop', service: 'app' };
  assert.equal(parseComposeReplica(labels(image)), null);
  assert.deepEqual(
    parseComposeReplica(labels({ ...image, oneoff: 'False', 'container-number': '2' })),
    { ...image, number: 2 },
  );
  assert.deepEqual(parseComposeReplica(labels({ ...image, oneoff: 'True' })), {
    ...image,
    number: null,
  });
});
