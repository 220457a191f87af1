/** Generates the keys, certificates and kubeconfigs of a test cluster with openssl. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { formatEndpoint, type Ip } from '../../../lib/core/ip.js';
import { runSync } from '../shell.js';

export interface CertificateOptions {
  readonly folder: string;
  /** Addresses of the API server. Clients connect to the first one. */
  readonly server: readonly Ip[];
  /** Cluster IPs of the `kubernetes` Service. */
  readonly service: readonly Ip[];
  readonly nodes: readonly { readonly name: string; readonly addresses: readonly Ip[] }[];
}

export const NEW_KEY = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes'];

/** Writes `NAME.crt` and `NAME.key` for each component, and `NAME.conf` for each API client. */
export function makeCertificates(options: CertificateOptions): void {
  const { folder, server, service, nodes } = options;
  const file = (name: string): string => join(folder, name);
  const authority = (name: string): void => {
    const request = ['openssl', 'req', '-x509', ...NEW_KEY, '-subj', `/CN=${name}`, '-days', '30'];
    runSync([...request, '-keyout', file(`${name}.key`), '-out', file(`${name}.crt`)]);
  };
  const certificate = (name: string, subject: string, by: string, places: string): void => {
    const request = ['openssl', 'req', ...NEW_KEY, '-subj', subject];
    runSync([...request, '-keyout', file(`${name}.key`), '-out', file(`${name}.csr`)]);
    const extensions = ['extendedKeyUsage=serverAuth,clientAuth'];
    if (places !== '') extensions.push(`subjectAltName=${places}`);
    writeFileSync(file(`${name}.ext`), extensions.join('\n'));
    const signing = ['-CA', file(`${by}.crt`), '-CAkey', file(`${by}.key`), '-CAcreateserial'];
    const files = ['-in', file(`${name}.csr`), '-out', file(`${name}.crt`)];
    const extra = ['-extfile', file(`${name}.ext`), '-days', '30'];
    runSync(['openssl', 'x509', '-req', ...signing, ...files, ...extra]);
  };
  const client = (name: string, subject: string, places = ''): void => {
    certificate(name, subject, 'ca', places);
    writeFileSync(file(`${name}.conf`), JSON.stringify(kubeconfig(folder, server[0] as Ip, name)));
  };
  authority('ca');
  const names = ['kubernetes', 'kubernetes.default', 'kubernetes.default.svc', 'localhost'];
  const addresses = [...server, '127.0.0.1', ...service];
  const places = [...names.map((name) => `DNS:${name}`), ...addresses.map((ip) => `IP:${ip}`)];
  certificate('apiserver', '/CN=kube-apiserver', 'ca', places.join());
  client('admin', '/O=system:masters/CN=admin');
  for (const name of ['kube-controller-manager', 'kube-scheduler', 'kube-proxy']) {
    client(name, `/CN=system:${name}`);
  }
  for (const { name, addresses } of nodes) {
    const places = [`DNS:${name}`, ...addresses.map((ip) => `IP:${ip}`)];
    client(name, `/O=system:nodes/CN=system:node:${name}`, places.join());
  }
  const curve = ['-algorithm', 'EC', '-pkeyopt', 'ec_paramgen_curve:prime256v1'];
  runSync(['openssl', 'genpkey', ...curve, '-out', file('accounts.key')]);
  runSync([
    'openssl',
    'pkey',
    '-in',
    file('accounts.key'),
    '-pubout',
    '-out',
    file('accounts.pub'),
  ]);
}

function kubeconfig(folder: string, server: Ip, name: string): object {
  const certificateAuthority = join(folder, 'ca.crt');
  const cluster = {
    server: `https://${formatEndpoint({ ip: server, port: 6443 })}`,
    'certificate-authority': certificateAuthority,
  };
  const user = {
    'client-certificate': join(folder, `${name}.crt`),
    'client-key': join(folder, `${name}.key`),
  };
  return {
    apiVersion: 'v1',
    kind: 'Config',
    clusters: [{ name: 'lab', cluster }],
    users: [{ name, user }],
    contexts: [{ name: 'lab', context: { cluster: 'lab', user: name } }],
    'current-context': 'lab',
  };
}
