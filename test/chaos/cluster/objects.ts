/** Converts the model's objects to those of the Kubernetes API. */
import { BUSYBOX_IMAGE } from '../../support/cluster/images.ts';
import type { Model, Pod, Service } from './model.ts';

/** The environment variable by which the test finds a pod's process. */
export const POD_VARIABLE = 'CHAOS_POD';

export const podsPath = (namespace: string): string => `/api/v1/namespaces/${namespace}/pods`;
export const servicesPath = (namespace: string): string =>
  `/api/v1/namespaces/${namespace}/services`;
export const policiesPath = (namespace: string): string =>
  `/apis/networking.k8s.io/v1/namespaces/${namespace}/networkpolicies`;

/** @param lab Distinguishes this cluster's pods from those of other clusters on the machine. */
export const podObject = ({ id, name, labels, node, web }: Pod, lab: string): object => ({
  metadata: { name, labels, annotations: { id } },
  spec: {
    nodeName: node,
    automountServiceAccountToken: false,
    // A node that stays off for long must not lose its pods.
    tolerations: [{ operator: 'Exists' }],
    containers: [
      {
        name: 'idle',
        image: BUSYBOX_IMAGE,
        command: ['sleep', '1000000'],
        env: [{ name: POD_VARIABLE, value: `${lab}/${id}` }],
        ports: [{ name: 'web', containerPort: web }],
      },
    ],
  },
});

export function serviceObject(service: Service): object {
  const { name, selector, protocol, address, nodePort, isLocal } = service;
  const external = { type: 'NodePort', externalTrafficPolicy: isLocal ? 'Local' : 'Cluster' };
  const ports = [{ protocol, port: 80, nodePort }];
  return {
    metadata: { name },
    spec: { selector, clusterIP: address, ports, ...(nodePort !== null && external) },
  };
}

export const policyObject = ({ name, namespace, ...spec }: Model['policies'][number]): object => ({
  metadata: { name, namespace },
  spec,
});
