openapi: 3.1.0
info:
  title: Holdfast admin API
  version: '1'
  license:
    name: Apache-2.0
    identifier: Apache-2.0
  description: |-
    Any node serves requests for the whole cluster.
    If `admin.token_file` is set, every request below `/api/v1` needs a bearer token. The roles are `viewer`, `operator` and `admin`; each includes the ones before it.
    When a token is removed or loses the required role, its streams of server-sent events end with the comment `: token revoked`, and its backup download is aborted.
    POST and PUT requests must have the content type `application/json`. Unknown query parameters and request fields are rejected, except where noted.
    A name in a path may be replaced by `-` and sent as the query parameter `name`. A GET or DELETE request that is too long for a URL may be sent as a POST with the header `X-HTTP-Method-Override`, and with its query as a body of type `application/x-www-form-urlencoded`.
    Later releases may add response fields and enum values.
    Patterns on request values are narrower than what the server accepts.
servers:
  - url: http://127.0.0.1:8080
security:
  - token: []
  - {}
paths:
  /livez:
    get:
      operationId: live
      tags: [health]
      summary: Check liveness
      responses:
        '200':
          description: The process is healthy. This never depends on a quorum.
          content:
            text/plain:
              schema:
                type: string
        '503':
          description: The process should be restarted. The body gives the reason.
          content:
            text/plain:
              schema:
                type: string
      security: []
  /startupz:
    get:
      operationId: started
      tags: [health]
      summary: Check whether startup is complete
      responses:
        '200':
          description: Startup is complete.
          content:
            text/plain:
              schema:
                type: string
        '503':
          description: The node is still starting.
          content:
            text/plain:
              schema:
                type: string
      security: []
  /readyz:
    get:
      operationId: ready
      tags: [health]
      summary: Check readiness
      responses:
        '200':
          description: The node is ready for clients.
          content:
            text/plain:
              schema:
                type: string
            application/json:
              schema:
                $ref: '#/components/schemas/Readiness'
        '404':
          description: With `draining_404`, the node is draining and still serves its clients.
          content:
            text/plain:
              schema:
                type: string
        '503':
          description: The node is not ready. The text has one line per reason.
          content:
            text/plain:
              schema:
                type: string
            application/json:
              schema:
                $ref: '#/components/schemas/Readiness'
      security: []
      parameters:
        - name: verbose
          in: query
          required: false
          description: Return the state of each check as JSON.
          schema:
            type: string
        - name: draining_404
          in: query
          required: false
          description: Respond with 404 instead of 503 while the node is only draining, for HAProxy's `disable-on-404`.
          schema:
            type: string
  /metrics:
    get:
      operationId: metrics
      tags: [health]
      summary: Get Prometheus metrics
      description: Requires the `viewer` role if `admin.metrics_auth` is set.
      responses:
        '200':
          description: Metrics in the Prometheus text format, version 0.0.4.
          content:
            text/plain:
              schema:
                type: string
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
      security:
        - {}
        - token: []
  /version:
    get:
      operationId: version
      tags: [health]
      summary: Get build information
      responses:
        '200':
          description: The version, source revision and compiler of the binary.
          content:
            application/json:
              schema:
                type: object
                properties:
                  version:
                    type: string
                  revision:
                    type: string
                  rustc:
                    type: string
                required: [version, revision, rustc]
      security: []
  /api/v1/me:
    get:
      operationId: getMe
      tags: [settings]
      summary: Get the caller's identity
      description: Requires the `viewer` role.
      responses:
        '200':
          description: The name and role of the token.
          content:
            application/json:
              schema:
                type: object
                properties:
                  name:
                    type: string
                  role:
                    $ref: '#/components/schemas/Role'
                required: [name, role]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/cluster:
    get:
      operationId: getCluster
      tags: [cluster]
      summary: Get the cluster status
      description: Requires the `viewer` role.
      responses:
        '200':
          description: The cluster status.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/Cluster'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/cluster/leaders/transfer:
    post:
      operationId: transferLeaders
      tags: [cluster]
      summary: Transfer shard leadership to a node
      description: |-
        The preferred leader of a shard takes leadership back after a few seconds.
        Requires the `operator` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                shard:
                  type: integer
                  minimum: 0
                  maximum: 65535
                  description: The shard to transfer. The default is all shards.
                to:
                  type: integer
                  minimum: 0
                  maximum: 65535
                  description: The ID of the new leader.
              required: [to]
              additionalProperties: false
      responses:
        '200':
          description: All necessary transfers succeeded.
          content:
            application/json:
              schema:
                type: object
                properties:
                  moved:
                    type: array
                    items:
                      $ref: '#/components/schemas/Transfer'
                required: [moved]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/cluster/leaders/balance:
    post:
      operationId: balanceLeaders
      tags: [cluster]
      summary: Transfer each shard to its preferred leader
      description: Requires the `operator` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/Nothing'
      responses:
        '200':
          description: All necessary transfers succeeded.
          content:
            application/json:
              schema:
                type: object
                properties:
                  moved:
                    type: array
                    items:
                      $ref: '#/components/schemas/Transfer'
                required: [moved]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/backup:
    post:
      operationId: backup
      tags: [cluster]
      summary: Download a backup of the cluster
      description: |-
        The file is streamed as it is written. A truncated response is not a valid backup; check the file with `holdfast backup verify`.
        Requires the `admin` role.
      parameters:
        - name: Prefer
          in: header
          description: With `explicit-confirmation`, the backup counts as successful only after `POST /api/v1/backup/confirm`. Otherwise a complete download counts.
          schema:
            type: string
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/Nothing'
      responses:
        '200':
          description: The backup, a tar archive compressed with Zstandard.
          headers:
            Preference-Applied:
              description: '`explicit-confirmation` if the node expects a confirmation.'
              schema:
                type: string
          content:
            application/zstd:
              schema:
                type: string
                format: binary
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/backup/confirm:
    post:
      operationId: confirmBackup
      tags: [cluster]
      summary: Confirm that a backup was stored and verified
      description: |-
        Sets `holdfast_backup_last_success_timestamp_seconds` on this node to the current time.
        Requires the `admin` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/Nothing'
      responses:
        '200':
          description: The metric was updated.
          content:
            application/json:
              schema:
                type: object
                required: [confirmed]
                properties:
                  confirmed:
                    type: boolean
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/cluster/upgrade/finalize:
    post:
      operationId: finalizeUpgrade
      tags: [cluster]
      summary: Finalize an upgrade
      description: |-
        Raises the cluster version to the newest one, after which no node can be rolled back. Has no effect if no upgrade is pending. Returns 409 while a member is down or runs an earlier release.
        Requires the `admin` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                force:
                  type: boolean
                  description: Finalize even if members are down. They must be upgraded before they can rejoin.
      responses:
        '200':
          description: The upgrade is finalized.
          content:
            application/json:
              schema:
                type: object
                properties:
                  version:
                    $ref: '#/components/schemas/ClusterVersion'
                  cluster_id:
                    type: [string, 'null']
                required: [version, cluster_id]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/cluster/members:
    post:
      operationId: addMember
      tags: [cluster]
      summary: Add members, or change the address of a stopped member
      description: |-
        `GET /api/v1/cluster` reports the progress.
        Requires the `admin` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/NewMembers'
      responses:
        '200':
          description: The nodes can now be started.
          content:
            application/json:
              schema:
                type: object
                properties:
                  members:
                    type: array
                    items:
                      type: string
                required: [members]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/cluster/members/{id}:
    delete:
      operationId: removeMember
      tags: [cluster]
      summary: Remove a member
      description: |-
        `GET /api/v1/cluster` lists the node until the removal is complete.
        Requires the `admin` role.
      parameters:
        - $ref: '#/components/parameters/node_id'
      responses:
        '200':
          description: The removal has started. The node redirects its clients and then leaves the cluster.
          content:
            application/json:
              schema:
                type: object
                properties:
                  node:
                    type: integer
                  leaves:
                    type: boolean
                required: [node, leaves]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '409':
          $ref: '#/components/responses/Conflict'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/shards:
    get:
      operationId: getShards
      tags: [cluster]
      summary: List shards with their leaders and replicas
      description: Requires the `viewer` role.
      responses:
        '200':
          description: The shards.
          content:
            application/json:
              schema:
                type: object
                properties:
                  shards:
                    type: array
                    items:
                      $ref: '#/components/schemas/Shard'
                  incomplete:
                    $ref: '#/components/schemas/Incomplete'
                required: [shards, incomplete]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/shards/compare:
    post:
      operationId: compareShards
      tags: [cluster]
      summary: Start a comparison of all replicas
      description: |-
        The results appear in `checked` of `GET /api/v1/shards` after each node has read its data.
        Requires the `operator` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/Nothing'
      responses:
        '200':
          description: The comparison has started.
          content:
            application/json:
              schema:
                type: object
                properties:
                  shards:
                    description: The number of shards being compared.
                    type: integer
                required: [shards]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/nodes/{id}:
    get:
      operationId: getNode
      tags: [cluster]
      summary: Get the status of a node
      description: Requires the `viewer` role.
      parameters:
        - $ref: '#/components/parameters/node_id'
      responses:
        '200':
          description: The node's own status report.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/Node'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/nodes/{id}/history:
    get:
      operationId: getNodeHistory
      tags: [cluster]
      summary: Get a node's counters for the last 15 minutes
      description: |-
        Message counters are totals since the node started. A node of a release that keeps no history returns its status report instead.
        Requires the `viewer` role.
      parameters:
        - $ref: '#/components/parameters/node_id'
      responses:
        '200':
          description: The samples, oldest first.
          content:
            application/json:
              schema:
                type: object
                properties:
                  every_s:
                    type: integer
                  samples:
                    type: array
                    items:
                      type: object
                      properties:
                        connections:
                          type: integer
                        messages_received:
                          type: integer
                        messages_sent:
                          type: integer
                        messages_dropped:
                          type: integer
                      required: [connections, messages_received, messages_sent, messages_dropped]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/nodes/{id}/quorum-critical:
    get:
      operationId: isQuorumCritical
      tags: [cluster]
      summary: Check whether a node is needed for a quorum
      description: |-
        Returns 503 with the code `quorum_critical` if a shard would lose its majority without the node. A script can wait for 200 before it stops the node.
        Requires the `viewer` role.
      parameters:
        - $ref: '#/components/parameters/node_id'
      responses:
        '200':
          description: The node can be stopped without a loss of quorum.
          content:
            application/json:
              schema:
                type: object
                properties:
                  node:
                    type: integer
                  critical:
                    type: boolean
                    const: false
                required: [node, critical]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/clients:
    get:
      operationId: listClients
      tags: [clients]
      summary: List clients that are connected or have a session
      description: |-
        Clients are ordered by client ID unless `sort` is given. In that order, a client that exists from the first page to the last appears exactly once. A page may be short and still have a cursor.
        Requires the `viewer` role.
      parameters:
        - name: filter
          in: query
          required: false
          description: |-
            Comma-separated conditions that must all hold, such as `client=sensor-*,user=alice,node=2,connected=false,queued=100,offline=3600`.
            An empty `user=` selects clients without a username. `queued` is the minimum number of queued messages, and `offline` the minimum number of seconds without a connection.
            `client` and `user` accept any character except a comma, and `node` any number.
            Internal sessions, such as those of declared groups, bridges and sinks, match only if the `client` pattern starts with `$admin`, `$bridge`, `$sink` or `$SYS`. A request without a filter lists them.
          schema:
            type: string
            pattern: ^$|^((client|user)=[a-z*-]*|(node|queued|offline)=[1-9]|connected=(true|false))(,((client|user)=[a-z*-]*|(node|queued|offline)=[1-9]|connected=(true|false)))*$
        - name: include_internal
          in: query
          required: false
          description: Whether `filter` also matches the internal sessions that it does not name.
          schema:
            type: boolean
            default: false
        - name: sort
          in: query
          required: false
          description: |-
            The column by which to sort all matching clients; a leading `-` sorts in descending order.
            Only the first 10,000 clients can be listed. A client whose rank changes between two requests may appear on both pages or on neither.
          schema:
            type: string
            enum: [client, -client, user, -user, node, -node, queued, -queued, in_flight, -in_flight, offline, -offline]
        - $ref: '#/components/parameters/limit'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: A page of clients.
          content:
            application/json:
              schema:
                type: object
                properties:
                  clients:
                    type: array
                    items:
                      $ref: '#/components/schemas/Client'
                  incomplete:
                    $ref: '#/components/schemas/Incomplete'
                  next_cursor:
                    type: string
                    description: Absent on the last page.
                required: [clients, incomplete]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/nodes/{id}/drain:
    post:
      operationId: drainNode
      tags: [cluster]
      summary: Drain a node of its clients and shard leadership
      description: |-
        Returns immediately. `drain` in `GET /api/v1/nodes/{id}` reports the progress.
        Requires the `operator` role.
      parameters:
        - $ref: '#/components/parameters/node_id'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                timeout_s:
                  type: [integer, 'null']
                  minimum: 0
                  maximum: 4294967295
                  description: The time that clients have to disconnect. The default is `shutdown.drain_timeout`.
                force:
                  type: boolean
                  default: false
                  description: Drain the node even if a shard needs it for a majority.
              required: []
              additionalProperties: false
      responses:
        '200':
          description: The drain has started.
          content:
            application/json:
              schema:
                type: object
                properties:
                  node:
                    type: integer
                  draining:
                    type: boolean
                required: [node, draining]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/nodes/{id}/undrain:
    post:
      operationId: undrainNode
      tags: [cluster]
      summary: Return a drained node to service
      description: Requires the `operator` role.
      parameters:
        - $ref: '#/components/parameters/node_id'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/Nothing'
      responses:
        '200':
          description: The node serves clients again.
          content:
            application/json:
              schema:
                type: object
                properties:
                  node:
                    type: integer
                  draining:
                    type: boolean
                required: [node, draining]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/clients/{id}:
    get:
      operationId: getClient
      tags: [clients]
      summary: Get a client
      description: Requires the `viewer` role.
      parameters:
        - $ref: '#/components/parameters/client_id'
      responses:
        '200':
          description: The client.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/ClientAlone'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    delete:
      operationId: kickClient
      tags: [clients]
      summary: Disconnect a client
      description: |-
        The session is kept and the will message is published. An MQTT 5.0 client receives DISCONNECT with reason code 0x98.
        Requires the `operator` role.
      parameters:
        - $ref: '#/components/parameters/client_id'
      responses:
        '200':
          description: The connection is being closed.
          content:
            application/json:
              schema:
                type: object
                properties:
                  node:
                    type: integer
                  closed:
                    type: boolean
                    description: Whether the disconnection was recorded before the request returned.
                required: [node, closed]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '409':
          $ref: '#/components/responses/Conflict'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/sessions/{id}:
    get:
      operationId: getSession
      tags: [sessions]
      summary: Get a session
      description: Requires the `viewer` role.
      parameters:
        - $ref: '#/components/parameters/client_id'
      responses:
        '200':
          description: The session.
          content:
            application/json:
              schema:
                type: object
                properties:
                  client_id:
                    type: string
                  user:
                    type: [string, 'null']
                    description: The user that owns the session; null for a client without a username.
                  shard:
                    type: integer
                  connected:
                    type: boolean
                  node:
                    type: [integer, 'null']
                  stored:
                    anyOf:
                      - $ref: '#/components/schemas/Session'
                      - type: 'null'
                  losses:
                    $ref: '#/components/schemas/Losses'
                required: [client_id, user, shard, connected, node, stored]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    put:
      operationId: importSession
      tags: [sessions]
      summary: Import a session from another broker
      description: |-
        Atomically creates an offline session with its subscriptions and queue. An existing session is left unchanged. The body is limited to 32 MiB.
        Send a longer queue in parts with `queue_offset`, and the subscriptions with the last part. With `queue_offset`, the ID may also be `$bridge/NAME/out`, to add to the backlog of a bridge.
        Requires the `admin` role.
      parameters:
        - $ref: '#/components/parameters/client_id'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                user:
                  type: [string, 'null']
                  description: The user that may resume the session. If null, the first client to connect may resume it.
                expires_in_s:
                  type: [integer, 'null']
                  minimum: 1
                  maximum: 4294967295
                  description: The remaining lifetime. The default and maximum is `mqtt.session_expiry_max`.
                subscriptions:
                  type: array
                  items:
                    type: object
                    properties:
                      filter:
                        type: string
                      qos:
                        type: integer
                        minimum: 0
                        maximum: 2
                      no_local:
                        type: boolean
                      retain_as_published:
                        type: boolean
                      identifier:
                        type: [integer, 'null']
                    required: [filter, qos]
                    additionalProperties: false
                queue:
                  type: array
                  description: QoS 1 and QoS 2 messages, oldest first.
                  items:
                    type: object
                    properties:
                      message:
                        $ref: '#/components/schemas/NewMessage'
                      identifiers:
                        type: array
                        items:
                          type: integer
                    required: [message]
                    additionalProperties: false
                queue_offset:
                  type: [integer, 'null']
                  minimum: 0
                  description: Continues an import that has sent this many messages. A part that is already stored is ignored.
              additionalProperties: false
      responses:
        '200':
          description: The session exists, and its subscriptions are in effect on all nodes.
          content:
            application/json:
              schema:
                type: object
                properties:
                  created:
                    type: boolean
                    description: False if the client already had a session or a connection.
                required: [created]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    delete:
      operationId: endSession
      tags: [sessions]
      summary: Delete a session
      description: |-
        Disconnects the client and discards all messages in its session.
        Requires the `admin` role.
      parameters:
        - $ref: '#/components/parameters/client_id'
      responses:
        '200':
          description: The session was deleted.
          content:
            application/json:
              schema:
                type: object
                properties:
                  ended:
                    type: boolean
                required: [ended]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/sessions/{id}/queue:
    get:
      operationId: getQueue
      tags: [sessions]
      summary: List the queued messages of a session
      description: Requires the `viewer` role.
      parameters:
        - $ref: '#/components/parameters/client_id'
        - $ref: '#/components/parameters/limit'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: A page of the messages that are not yet in flight.
          content:
            application/json:
              schema:
                type: object
                properties:
                  stored:
                    type: boolean
                    description: False if the session exists only in a node's memory and ends with its connection. Its messages are then not listed.
                  queue:
                    type: array
                    items:
                      $ref: '#/components/schemas/Delivery'
                  next_cursor:
                    type: string
                required: [stored, queue]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    delete:
      operationId: purgeQueue
      tags: [sessions]
      summary: Drop the queued messages of a session
      description: Subscriptions and one window of messages in flight are kept. Requires the `admin` role.
      parameters:
        - $ref: '#/components/parameters/client_id'
      responses:
        '200':
          description: The messages are dropped.
          content:
            application/json:
              schema:
                type: object
                properties:
                  purged:
                    type: integer
                required: [purged]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '409':
          $ref: '#/components/responses/Conflict'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/sessions/{id}/inflight:
    get:
      operationId: getInflight
      tags: [sessions]
      summary: List the in-flight messages of a session
      description: Requires the `viewer` role.
      parameters:
        - $ref: '#/components/parameters/client_id'
        - $ref: '#/components/parameters/limit'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: A page of the messages that the client has not acknowledged.
          content:
            application/json:
              schema:
                type: object
                properties:
                  stored:
                    type: boolean
                    description: False if the session exists only in a node's memory and ends with its connection. Its messages are then not listed.
                  inflight:
                    type: array
                    items:
                      $ref: '#/components/schemas/Delivery'
                  next_cursor:
                    type: string
                required: [stored, inflight]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/sessions/{id}/subscriptions:
    get:
      operationId: getSessionSubscriptions
      tags: [sessions]
      summary: List the subscriptions of a session
      description: Requires the `viewer` role.
      parameters:
        - $ref: '#/components/parameters/client_id'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: The subscriptions of the session, in one page unless they exceed 16 MiB.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/SubscriptionPage'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/subscriptions:
    get:
      operationId: listSubscriptions
      tags: [subscriptions]
      summary: List the subscriptions of all clients
      description: Requires the `viewer` role.
      parameters:
        - name: topic
          in: query
          required: false
          description: List only subscriptions that match this topic name.
          schema:
            type: string
            minLength: 1
            pattern: ^[a-zA-Z0-9/_ -]+$
        - name: client
          in: query
          required: false
          description: List only subscriptions of clients whose ID matches this pattern, in which `*` matches any text.
          schema:
            type: string
        - $ref: '#/components/parameters/limit'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: A page of subscriptions, ordered by client ID.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/SubscriptionPage'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/topics/match:
    get:
      operationId: matchTopic
      tags: [subscriptions]
      summary: List the subscriptions that match a topic
      description: |-
        Only one member of a shared subscription receives each message.
        Requires the `viewer` role.
      parameters:
        - name: topic
          in: query
          required: true
          description: The topic name.
          schema:
            type: string
            minLength: 1
            pattern: ^[a-zA-Z0-9/_ -]+$
        - $ref: '#/components/parameters/limit'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: A page of subscriptions.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/SubscriptionPage'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/retained:
    get:
      operationId: listRetained
      tags: [retained]
      summary: List retained messages
      description: Requires the `viewer` role.
      parameters:
        - name: filter
          in: query
          required: false
          description: A topic filter. The default is all topics that do not start with `$`.
          schema:
            type: string
            minLength: 1
            pattern: ^([a-z0-9 ]+|\+)(/([a-z0-9 ]+|\+))*(/#)?$
        - $ref: '#/components/parameters/limit'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: A page of retained messages, ordered by topic.
          content:
            application/json:
              schema:
                type: object
                properties:
                  retained:
                    type: array
                    items:
                      $ref: '#/components/schemas/Retained'
                  next_cursor:
                    type: string
                    description: Absent on the last page.
                required: [retained]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    delete:
      operationId: clearRetainedMatching
      tags: [retained]
      summary: Delete the retained messages that match a filter
      description: Requires the `operator` role.
      parameters:
        - name: filter
          in: query
          required: true
          description: A topic filter.
          schema:
            type: string
            minLength: 1
            pattern: ^([a-z0-9 ]+|\+)(/([a-z0-9 ]+|\+))*(/#)?$
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: The messages were deleted.
          content:
            application/json:
              schema:
                type: object
                properties:
                  cleared:
                    type: integer
                  more:
                    type: boolean
                    description: Whether more messages match. If so, repeat the request.
                  next_cursor:
                    type: string
                    description: Pass it as `cursor` to continue.
                required: [cleared, more]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/retained/{topic}:
    get:
      operationId: getRetained
      tags: [retained]
      summary: Get a retained message with its payload
      description: Requires the `viewer` role.
      parameters:
        - $ref: '#/components/parameters/topic'
      responses:
        '200':
          description: The message.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/RetainedMessage'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    delete:
      operationId: clearRetained
      tags: [retained]
      summary: Delete a retained message
      description: Requires the `operator` role.
      parameters:
        - $ref: '#/components/parameters/topic'
      responses:
        '200':
          description: The message was deleted.
          content:
            application/json:
              schema:
                type: object
                properties:
                  cleared:
                    type: integer
                  more:
                    type: boolean
                    description: Whether more messages match. If so, repeat the request.
                  next_cursor:
                    type: string
                    description: Pass it as `cursor` to continue.
                required: [cleared, more]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/publish:
    post:
      operationId: publish
      tags: [messages]
      summary: Publish a message
      description: |-
        At QoS 1 and 2, the response is sent after a quorum has stored the message for each receiving session. After a 504, some subscribers may have received the message.
        Requires the `operator` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/NewMessage'
      responses:
        '200':
          description: The message was accepted for all subscribers.
          content:
            application/json:
              schema:
                type: object
                properties:
                  matched:
                    type: boolean
                    description: Whether any subscription matched the topic.
                required: [matched]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '429':
          $ref: '#/components/responses/LimitReached'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/config:
    get:
      operationId: getConfig
      tags: [settings]
      summary: Get the configuration that the node was started with
      description: Requires the `admin` role.
      responses:
        '200':
          description: All configuration keys, with secrets redacted.
          content:
            application/json:
              schema:
                type: object
                properties:
                  entries:
                    type: array
                    items:
                      type: object
                      properties:
                        key:
                          type: string
                        value:
                          type: string
                          description: The value in TOML syntax.
                        origin:
                          type: string
                      required: [key, value, origin]
                  log_level:
                    type: string
                required: [entries, log_level]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/config/reload:
    post:
      operationId: reloadConfig
      tags: [settings]
      summary: Reload the configuration file, as SIGHUP does
      description: Requires the `operator` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/Nothing'
      responses:
        '200':
          description: The keys that changed.
          content:
            application/json:
              schema:
                type: object
                properties:
                  changed:
                    type: array
                    items:
                      type: string
                    description: Keys whose new values are in effect.
                  needs_restart:
                    type: array
                    items:
                      type: string
                    description: Keys that take effect at the next restart.
                  warnings:
                    type: array
                    items:
                      type: string
                    description: Topics of configured ACL rules that probably match nothing.
                required: [changed, needs_restart]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '501':
          $ref: '#/components/responses/NotAvailable'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/tls/reload:
    post:
      operationId: reloadTls
      tags: [settings]
      summary: Reload TLS certificates
      description: Requires the `operator` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/Nothing'
      responses:
        '200':
          description: The listeners, by whether their certificate changed.
          content:
            application/json:
              schema:
                type: object
                properties:
                  changed:
                    type: array
                    items:
                      type: string
                  unchanged:
                    type: array
                    items:
                      type: string
                required: [changed, unchanged]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '501':
          $ref: '#/components/responses/NotAvailable'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/log/level:
    put:
      operationId: setLogLevel
      tags: [settings]
      summary: Set this node's log level until it restarts
      description: Requires the `admin` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                level:
                  type: string
                  pattern: ^(error|warn|info|debug|off)(,holdfast::[a-z]+=(error|warn|info|debug))?$
                  description: A level or a filter, as in `log.level`.
              required: [level]
              additionalProperties: false
      responses:
        '200':
          description: The level is in effect.
          content:
            application/json:
              schema:
                type: object
                properties:
                  level:
                    type: string
                required: [level]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/events:
    get:
      operationId: listen
      tags: [events]
      summary: Stream cluster events
      description: |-
        Sends server-sent events. The `event` line has the name, and the `data` line a JSON object that the `Event` schema describes. Client events cover only the connections of this node.
        Requires the `viewer` role.
      parameters:
        - name: recent
          in: query
          description: Start with the last 256 events that the node has seen, apart from those of clients.
          schema:
            type: boolean
      responses:
        '200':
          description: An unbounded stream of events.
          content:
            text/event-stream:
              schema:
                type: string
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/alerts:
    get:
      operationId: getAlerts
      tags: [events]
      summary: List active alerts
      description: Requires the `viewer` role.
      responses:
        '200':
          description: The alerts.
          content:
            application/json:
              schema:
                type: object
                properties:
                  alerts:
                    type: array
                    items:
                      $ref: '#/components/schemas/Alert'
                  incomplete:
                    $ref: '#/components/schemas/Incomplete'
                required: [alerts, incomplete]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/top:
    get:
      operationId: getTop
      tags: [sessions]
      summary: List the busiest clients and topics, and the consumers that are furthest behind
      description: Requires the `viewer` role.
      parameters:
        - name: sort
          in: query
          description: With `age`, the rates are sorted by messages.
          schema:
            type: string
            enum: [messages, bytes, age]
        - name: limit
          in: query
          description: The length of each list; 10 by default. `consumers` has up to this many connected clients, and as many offline sessions.
          schema:
            type: integer
            minimum: 1
            maximum: 1000
      responses:
        '200':
          description: Each list starts with its largest entry.
          content:
            application/json:
              schema:
                type: object
                properties:
                  publishers:
                    type: array
                    items:
                      $ref: '#/components/schemas/ClientRate'
                  receivers:
                    type: array
                    items:
                      $ref: '#/components/schemas/ClientRate'
                  topics:
                    type: array
                    description: Estimated from a sample of the published messages.
                    items:
                      type: object
                      properties:
                        topic:
                          type: string
                        rate:
                          $ref: '#/components/schemas/Rate'
                      required: [topic, rate]
                  consumers:
                    type: array
                    items:
                      $ref: '#/components/schemas/Consumer'
                  incomplete:
                    $ref: '#/components/schemas/Incomplete'
                required: [publishers, receivers, topics, consumers, incomplete]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/refusals:
    get:
      operationId: listRefusals
      tags: [sessions]
      summary: List recent rejections of connections, messages and subscriptions
      description: Requires the `viewer` role.
      parameters:
        - name: client
          in: query
          description: A pattern for the client ID, in which `*` matches any text.
          schema:
            type: string
        - name: user
          in: query
          description: A pattern for the username.
          schema:
            type: string
        - name: address
          in: query
          description: An IP address or a network.
          schema:
            type: string
        - $ref: '#/components/parameters/limit'
      responses:
        '200':
          description: The rejections of all nodes, newest first.
          content:
            application/json:
              schema:
                type: object
                properties:
                  refusals:
                    type: array
                    items:
                      $ref: '#/components/schemas/Refusal'
                  incomplete:
                    $ref: '#/components/schemas/Incomplete'
                required: [refusals, incomplete]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/topics:
    get:
      operationId: listTopics
      tags: [sessions]
      summary: List one level of the topic tree
      description: Requires the `viewer` role.
      parameters:
        - name: parent
          in: query
          description: The topic whose children are listed. Without it, the first level.
          schema:
            type: string
        - $ref: '#/components/parameters/limit'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: The topics that have a retained message or recent traffic, in name order.
          content:
            application/json:
              schema:
                type: object
                properties:
                  topics:
                    type: array
                    items:
                      type: object
                      properties:
                        topic:
                          type: string
                        has_children:
                          type: boolean
                        retained:
                          type: integer
                          description: The retained messages on this topic and below it.
                        rate:
                          $ref: '#/components/schemas/Rate'
                      required: [topic, has_children, retained, rate]
                  is_exact:
                    type: boolean
                    description: False if there were too many retained messages to count in time.
                  incomplete:
                    $ref: '#/components/schemas/Incomplete'
                  next_cursor:
                    type: string
                required: [topics, is_exact, incomplete]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/topics/tail:
    post:
      operationId: tailTopics
      tags: [events]
      summary: Stream the messages on a topic filter
      description: Sends server-sent events named `message`, whose data has `at`, `topic`, `retain`, `payload_bytes`, `preview` (the first 1 KiB as text) and `missed` (the messages skipped before it, because the reader was slow). Requires the `operator` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                filter:
                  type: string
              required: [filter]
              additionalProperties: false
      responses:
        '200':
          description: An unbounded stream of events.
          content:
            text/event-stream:
              schema:
                type: string
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/bans:
    get:
      operationId: listBans
      tags: [sessions]
      summary: List the bans that are stored in the cluster
      description: Requires the `viewer` role.
      parameters:
        - $ref: '#/components/parameters/limit'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: The bans in force, ordered by target.
          content:
            application/json:
              schema:
                type: object
                properties:
                  bans:
                    type: array
                    items:
                      $ref: '#/components/schemas/Ban'
                  next_cursor:
                    type: string
                required: [bans]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    post:
      operationId: addBan
      tags: [sessions]
      summary: Ban a client, a user or a network
      description: Requires the `operator` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                target:
                  type: string
                  description: '`client:ID`, `user:NAME` or `net:NETWORK`.'
                  pattern: '^((client|user):.+|net:[0-9A-Fa-f:./]+)$'
                reason:
                  type: [string, 'null']
                  maxLength: 256
                for_s:
                  type: [integer, 'null']
                  description: Without it, the ban is permanent.
                  minimum: 1
                  maximum: 4294967295
              required: [target]
              additionalProperties: false
      responses:
        '200':
          description: Every node enforces the ban.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/Ban'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    delete:
      operationId: removeBan
      tags: [sessions]
      summary: Remove a ban
      description: Requires the `admin` role.
      parameters:
        - name: target
          in: query
          description: The target of the ban.
          required: true
          schema:
            type: string
            pattern: '^((client|user):.+|net:[0-9A-Fa-f:./]+)$'
      responses:
        '200':
          description: The ban is removed on every node.
          content:
            application/json:
              schema:
                type: object
                properties:
                  removed:
                    type: string
                required: [removed]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '409':
          $ref: '#/components/responses/Conflict'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/groups:
    get:
      operationId: listGroups
      tags: [sessions]
      summary: List the shared subscriptions with their backlogs and members
      description: Requires the `viewer` role.
      parameters:
        - name: filter
          in: query
          description: Only the group with exactly this filter.
          schema:
            type: string
        - $ref: '#/components/parameters/limit'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: The groups, ordered by filter.
          content:
            application/json:
              schema:
                type: object
                properties:
                  groups:
                    type: array
                    items:
                      $ref: '#/components/schemas/Group'
                  incomplete:
                    $ref: '#/components/schemas/Incomplete'
                  next_cursor:
                    type: string
                required: [groups, incomplete]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    post:
      operationId: declareGroup
      tags: [sessions]
      summary: Declare a group, or replace its declaration
      description: Requires the `admin` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                filter:
                  type: string
                  description: A shared subscription, with its `$share/` prefix.
                  pattern: ^\$share/[a-z]{1,8}/[a-z]{1,8}(/#)?$
                max_messages:
                  type: [integer, 'null']
                  minimum: 1
                  maximum: 4294967295
                max_bytes:
                  type: [integer, 'null']
                  minimum: 1
                  maximum: 9007199254740991
                dead_letter_topic:
                  type: [string, 'null']
                  description: The topic for messages that keep failing, or that no member may receive. The group's filter must not match it.
                  pattern: ^dead-[a-z]{1,8}$
                max_deliveries:
                  type: [integer, 'null']
                  description: The failed deliveries after which a message goes to that topic; 20 by default.
                  minimum: 1
                  maximum: 4294967295
              required: [filter]
              dependentRequired:
                max_deliveries: [dead_letter_topic]
              additionalProperties: false
      responses:
        '200':
          description: The change is in effect.
          content:
            application/json:
              schema:
                type: object
                properties:
                  declared:
                    type: boolean
                  dropped:
                    type: integer
                    minimum: 0
                    description: The number of messages that were dropped, because the group had no member and has ended.
                required: [declared, dropped]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    delete:
      operationId: removeGroup
      tags: [sessions]
      summary: Remove the declaration of a group
      description: The group then ends with its last member, and its remaining messages are dropped. Requires the `admin` role.
      parameters:
        - name: filter
          in: query
          required: true
          description: A shared subscription, with its `$share/` prefix.
          schema:
            type: string
            pattern: ^\$share/[a-z]{1,8}/[a-z]{1,8}(/#)?$
      responses:
        '200':
          description: The change is in effect.
          content:
            application/json:
              schema:
                type: object
                properties:
                  declared:
                    type: boolean
                  dropped:
                    type: integer
                    minimum: 0
                    description: The number of messages that were dropped, because the group had no member and has ended.
                required: [declared, dropped]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/bridges:
    get:
      operationId: listBridges
      tags: [cluster]
      summary: List the state of each direction of each bridge
      description: Requires the `viewer` role.
      responses:
        '200':
          description: The bridges, as reported by the nodes that run them. The counters are sums over all nodes.
          content:
            application/json:
              schema:
                type: object
                properties:
                  bridges:
                    type: array
                    items:
                      $ref: '#/components/schemas/Bridge'
                  incomplete:
                    $ref: '#/components/schemas/Incomplete'
                required: [bridges, incomplete]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/sinks:
    get:
      operationId: listSinks
      tags: [cluster]
      summary: List the state of each sink
      description: Requires the `viewer` role.
      responses:
        '200':
          description: The sinks, as reported by the nodes that run them. The counters are sums over all nodes.
          content:
            application/json:
              schema:
                type: object
                properties:
                  sinks:
                    type: array
                    items:
                      $ref: '#/components/schemas/Sink'
                  incomplete:
                    $ref: '#/components/schemas/Incomplete'
                required: [sinks, incomplete]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/sinks/{name}/skip:
    post:
      operationId: skipSinkMessage
      tags: [cluster]
      summary: Remove the first message from the queue of a sink that cannot write it
      description: The message is published to the sink's `dead_letter_topic`, or dropped if there is none. The response is 409 if the queue is empty, or its first message is not at the `failing_position` of the sink. Requires the `admin` role.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the sink.
          schema:
            type: string
      responses:
        '200':
          description: The message has left the queue.
          content:
            application/json:
              schema:
                type: object
                properties:
                  position:
                    type: integer
                  topic:
                    type: string
                  is_dead_letter:
                    type: boolean
                    description: Whether a subscriber of the dead-letter topic has the message.
                required: [position, topic, is_dead_letter]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '409':
          $ref: '#/components/responses/Conflict'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/users:
    get:
      operationId: listUsers
      tags: [access]
      summary: List the users stored in the cluster
      description: Requires the `viewer` role.
      parameters:
        - $ref: '#/components/parameters/limit'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: A page of users, ordered by name, without password hashes.
          content:
            application/json:
              schema:
                type: object
                properties:
                  users:
                    type: array
                    items:
                      $ref: '#/components/schemas/User'
                  next_cursor:
                    type: string
                required: [users]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    post:
      operationId: addUsers
      tags: [access]
      summary: Add users
      description: |-
        Adds all of the users or none. They can authenticate on all nodes when the request returns. The body is limited to 4 MiB, and to 100 users with a `password`.
        Requires the `admin` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/NewUsers'
      responses:
        '200':
          description: The users were added.
          content:
            application/json:
              schema:
                type: object
                properties:
                  added:
                    type: integer
                  secrets:
                    description: The generated secrets by username. They cannot be retrieved later; if the response is lost, repeat the request with `replace`.
                    type: object
                    additionalProperties:
                      type: string
                  warnings:
                    type: array
                    items:
                      $ref: '#/components/schemas/UserWarning'
                required: [added]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/users/{name}:
    put:
      operationId: changeUser
      tags: [access]
      summary: Change a user's password or groups
      description: |-
        Connections that used the old password are closed.
        Requires the `admin` role.
      parameters:
        - name: name
          in: path
          required: true
          description: The username, with `/` encoded as `%2F`.
          schema:
            type: string
            minLength: 1
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/UserChange'
      responses:
        '200':
          description: The user was changed.
          content:
            application/json:
              schema:
                type: object
                properties:
                  name:
                    type: string
                  secret:
                    description: The generated secret. It cannot be retrieved later.
                    type: string
                  warnings:
                    type: array
                    items:
                      $ref: '#/components/schemas/UserWarning'
                required: [name]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    delete:
      operationId: removeUser
      tags: [access]
      summary: Remove a user
      description: |-
        The user's connections are closed, and its sessions are kept.
        Requires the `admin` role.
      parameters:
        - name: name
          in: path
          required: true
          description: The username, with `/` encoded as `%2F`.
          schema:
            type: string
            minLength: 1
      responses:
        '200':
          description: The user was removed.
          content:
            application/json:
              schema:
                type: object
                properties:
                  removed:
                    type: string
                  warnings:
                    type: array
                    items:
                      $ref: '#/components/schemas/UserWarning'
                required: [removed]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '409':
          $ref: '#/components/responses/Conflict'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/rules:
    get:
      operationId: listRules
      tags: [access]
      summary: List ACL rules
      description: |-
        The first matching rule applies. The rules in this node's configuration (`configured`) are evaluated before those stored in the cluster (`rules`).
        Requires the `viewer` role.
      responses:
        '200':
          description: The rules in evaluation order.
          content:
            application/json:
              schema:
                type: object
                properties:
                  rules:
                    type: array
                    items:
                      $ref: '#/components/schemas/Rule'
                  version:
                    type: integer
                  configured:
                    type: array
                    items:
                      $ref: '#/components/schemas/Rule'
                  denies_by_default:
                    type: boolean
                    description: Whether this node denies everything if there are no rules (`auth.acl_default`).
                required: [rules, version, configured]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    put:
      operationId: replaceRules
      tags: [access]
      summary: Replace the ACL rules stored in the cluster
      description: |-
        The rules are in effect on all nodes when the request returns. With `version`, they are replaced only if the stored rules still have that version. The body is limited to 512 KiB.
        Requires the `admin` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/NewRules'
      responses:
        '200':
          description: The rules are in effect.
          content:
            application/json:
              schema:
                type: object
                properties:
                  rules:
                    type: integer
                  warnings:
                    type: array
                    description: Topics of the rules that probably match less than intended, each with the fix.
                    items:
                      type: string
                required: [rules]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/rules/preview:
    post:
      operationId: previewRules
      tags: [access]
      summary: Preview new ACL rules
      description: |-
        Reports what the same request to `PUT /rules` would do to the current connections and persistent sessions, and changes nothing. It takes at most 20 s.
        Requires the `admin` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/NewRules'
      responses:
        '200':
          description: The effect of the rules.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/RulesPreview'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/trace:
    post:
      operationId: startTrace
      tags: [trace]
      summary: Start a message trace on all nodes
      description: |-
        Specify exactly one of `client` and `topic`.
        Requires the `operator` role.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/NewTrace'
      responses:
        '200':
          description: The trace has started.
          content:
            application/json:
              schema:
                type: object
                properties:
                  id:
                    type: string
                  until:
                    type: string
                    format: date-time
                required: [id, until]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          $ref: '#/components/responses/Conflict'
        '413':
          $ref: '#/components/responses/TooLarge'
        '415':
          $ref: '#/components/responses/NotJson'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
  /api/v1/trace/{id}:
    get:
      operationId: getTrace
      tags: [trace]
      summary: Get the steps that a trace has recorded
      description: Requires the `viewer` role.
      parameters:
        - name: id
          in: path
          required: true
          description: The ID returned by `POST /api/v1/trace`.
          schema:
            type: string
            minLength: 1
      responses:
        '200':
          description: The steps from all nodes, ordered by each node's own clock.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/Trace'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
    delete:
      operationId: stopTrace
      tags: [trace]
      summary: Stop a trace
      description: Requires the `operator` role.
      parameters:
        - name: id
          in: path
          required: true
          description: The ID returned by `POST /api/v1/trace`.
          schema:
            type: string
            minLength: 1
      responses:
        '200':
          description: The trace was stopped.
          content:
            application/json:
              schema:
                type: object
                properties:
                  stopped:
                    type: string
                required: [stopped]
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          $ref: '#/components/responses/Unauthorized'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          $ref: '#/components/responses/NotFound'
        '409':
          $ref: '#/components/responses/Conflict'
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          $ref: '#/components/responses/TimedOut'
components:
  securitySchemes:
    token:
      type: http
      scheme: bearer
  parameters:
    limit:
      name: limit
      in: query
      required: false
      description: The maximum number of entries in a page. A page also ends at about 16 MiB.
      schema:
        type: integer
        minimum: 1
        maximum: 1000
        default: 100
    cursor:
      name: cursor
      in: query
      required: false
      description: The `next_cursor` of the previous page. Its format may change between releases.
      schema:
        type: string
    client_id:
      name: id
      in: path
      required: true
      description: The client ID, with `/` encoded as `%2F`.
      schema:
        type: string
        minLength: 1
    node_id:
      name: id
      in: path
      required: true
      description: The node ID.
      schema:
        type: integer
        minimum: 1
        maximum: 65535
    topic:
      name: topic
      in: path
      required: true
      description: The topic name. Encoding its slashes is optional.
      schema:
        type: string
        minLength: 1
  responses:
    BadRequest:
      description: A parameter or the body is invalid. `detail` gives the reason.
      content:
        application/problem+json:
          schema:
            $ref: '#/components/schemas/Problem'
    Unauthorized:
      description: The token is missing or invalid.
      content:
        application/problem+json:
          schema:
            $ref: '#/components/schemas/Problem'
      headers:
        WWW-Authenticate:
          schema:
            type: string
          description: A `Bearer` challenge.
    Forbidden:
      description: The token lacks the required role. Without `admin.token_file`, the `Host` or `Origin` header is not allowed, or a proxy forwarded the request to a node that has a login method.
      content:
        application/problem+json:
          schema:
            $ref: '#/components/schemas/Problem'
    NotFound:
      description: The resource does not exist.
      content:
        application/problem+json:
          schema:
            $ref: '#/components/schemas/Problem'
    Conflict:
      description: The request conflicts with the current state.
      content:
        application/problem+json:
          schema:
            $ref: '#/components/schemas/Problem'
    TooLarge:
      description: The body is too large.
      content:
        application/problem+json:
          schema:
            $ref: '#/components/schemas/Problem'
    NotJson:
      description: The content type is not `application/json`.
      content:
        application/problem+json:
          schema:
            $ref: '#/components/schemas/Problem'
    LimitReached:
      description: A subscriber's queue is full, in which case other subscribers may have received the message; or the message was not published because of a retained message limit, too many pending broadcasts, or a shortage of memory or disk space.
      content:
        application/problem+json:
          schema:
            $ref: '#/components/schemas/Problem'
    NotAvailable:
      description: The node cannot reload because it is starting or idle.
      content:
        application/problem+json:
          schema:
            $ref: '#/components/schemas/Problem'
    Unavailable:
      description: The node is starting, is idle or has no quorum, or a node that the request depends on is unreachable.
      content:
        application/problem+json:
          schema:
            $ref: '#/components/schemas/Problem'
    TimedOut:
      description: The request timed out, but may still take effect.
      content:
        application/problem+json:
          schema:
            $ref: '#/components/schemas/Problem'
  schemas:
    NewMessage:
      type: object
      properties:
        topic:
          type: string
          minLength: 1
          pattern: ^[a-zA-Z0-9/_ -]+$
        payload:
          type: string
          description: The payload as text.
        payload_base64:
          type: string
          contentEncoding: base64
          description: The payload in Base64; mutually exclusive with `payload`.
          pattern: ^([A-Za-z0-9+/]{4})*$
        qos:
          type: integer
          enum: [0, 1, 2]
          default: 0
        retain:
          type: boolean
          default: false
        message_expiry_interval_s:
          type: [integer, 'null']
          minimum: 0
          maximum: 4294967295
        content_type:
          type: [string, 'null']
          pattern: ^[a-z/]*$
        response_topic:
          type: [string, 'null']
        correlation_data_base64:
          type: [string, 'null']
          contentEncoding: base64
        payload_is_utf8:
          type: boolean
          default: false
          description: Sets the Payload Format Indicator.
        user_properties:
          type: array
          items:
            type: array
            items:
              type: string
            minItems: 2
            maxItems: 2
      required: [topic]
      additionalProperties: false
      not:
        required: [payload, payload_base64]
    User:
      type: object
      properties:
        name:
          type: string
        groups:
          type: array
          items:
            type: string
      required: [name, groups]
    NewUsers:
      type: object
      additionalProperties: false
      properties:
        users:
          type: array
          minItems: 1
          items:
            type: object
            properties:
              name:
                type: string
                minLength: 1
                maxLength: 250
              password:
                description: Exactly one of `password`, `hash` and `generate` is required.
                type: string
                minLength: 1
              hash:
                description: A password hash in the format of the password file.
                type: string
              generate:
                description: Generate a secret, and return it in the response.
                type: boolean
              groups:
                description: If omitted, an existing user keeps its groups.
                type: array
                items:
                  type: string
            required: [name]
            additionalProperties: false
        replace:
          description: Overwrite the password and groups of existing users. Otherwise an existing user fails the request.
          type: boolean
      required: [users]
    RulesPreview:
      type: object
      properties:
        warnings:
          type: array
          description: Topics of the rules that probably match less than intended, each with the fix.
          items:
            type: string
        allows_everything:
          type: boolean
          description: Whether the change removes the last ACL rule of a node that then allows everything.
        clients:
          type: integer
          description: The number of clients examined, connected or offline.
        clients_restricted:
          type: integer
          description: The clients that may publish or receive less than before.
        clients_widened:
          type: integer
          description: The clients that may publish or receive more than before.
        clients_disconnected:
          type: integer
          description: The clients that are disconnected, because the topic of their will is denied.
        subscriptions:
          type: integer
          description: The subscriptions that lose some or all of their topics, including shared ones.
        shared_subscriptions:
          type: integer
          description: The shared subscriptions that are suspended.
        queued_messages:
          type: integer
          description: The queued and in-flight messages that may no longer be delivered.
        grace_s:
          type: integer
          description: How long those messages are kept for an undo (`auth.acl_grace`).
        examples:
          type: array
          items:
            type: string
          description: The client IDs of up to 10 restricted clients.
        is_estimate:
          type: boolean
          description: Whether time ran out, a node did not respond, or an offline session belongs to a token or `auth.http` user.
        unreachable_nodes:
          type: array
          items:
            type: integer
          description: The nodes that did not respond. Their clients are judged by their stored sessions only.
      required: [allows_everything, clients, clients_restricted, clients_widened, clients_disconnected, subscriptions, shared_subscriptions, queued_messages, grace_s, examples, is_estimate, unreachable_nodes]
    UserWarning:
      description: A reason why a change to a user has less effect than expected.
      type: object
      properties:
        source:
          type: string
          description: The config key that offers another way to log in, or `unknown` if the nodes did not respond.
        nodes:
          type: array
          items:
            type: integer
          description: The nodes that it applies to.
        message:
          type: string
          description: A human-readable explanation, with the fix.
      required: [source, nodes, message]
    UserChange:
      description: Omitted fields are left unchanged.
      type: object
      additionalProperties: false
      properties:
        password:
          type: string
          minLength: 1
        hash:
          type: string
        generate:
          description: Replace the password with a generated secret, and return it in the response.
          type: boolean
        groups:
          type: array
          items:
            type: string
    Rule:
      description: An ACL rule, as in `[[acl]]`. It has either `allow` or `deny`.
      type: object
      additionalProperties: false
      properties:
        who:
          type: string
        allow:
          type: array
          items:
            type: string
            enum: [publish, subscribe]
        deny:
          type: array
          items:
            type: string
            enum: [publish, subscribe]
        topics:
          type: array
          minItems: 1
          items:
            type: string
      required: [who, topics]
    NewRules:
      type: object
      additionalProperties: false
      properties:
        rules:
          type: array
          items:
            $ref: '#/components/schemas/Rule'
        version:
          type: integer
          minimum: 0
      required: [rules]
    NewTrace:
      type: object
      additionalProperties: false
      properties:
        client:
          type: string
        topic:
          type: string
        for_s:
          description: The duration in seconds. The default is 300.
          type: integer
          minimum: 1
          maximum: 86400
    Trace:
      type: object
      properties:
        id:
          type: string
        client:
          type: [string, 'null']
        topic:
          type: [string, 'null']
        until:
          type: string
          format: date-time
        steps:
          type: array
          items:
            type: object
            properties:
              at:
                description: The time of the step, with milliseconds.
                type: string
                format: date-time
              at_us:
                type: integer
              node:
                type: integer
              step:
                type: string
                enum: [received, refused, stored, acknowledged, sent, taken, dropped]
                description: '`acknowledged` means that the broker acknowledged the message to its publisher, and `taken` that the subscriber acknowledged it.'
              client_id:
                type: string
              topic:
                type: string
              message:
                type: [string, 'null']
              packet_id:
                type: [integer, 'null']
              detail:
                type: string
            required: [at, at_us, node, step, client_id, topic, detail]
        incomplete:
          $ref: '#/components/schemas/Incomplete'
      required: [id, until, steps, incomplete]
    Problem:
      type: object
      properties:
        type:
          type: string
          description: Always `about:blank`.
        title:
          type: string
        status:
          type: integer
        detail:
          type: string
          description: A human-readable explanation.
        code:
          type: string
          enum: [idle, no_quorum, quorum_critical, unknown_outcome]
          description: The machine-readable cause.
        required_role:
          $ref: '#/components/schemas/Role'
        node:
          type: integer
          description: The node that is unreachable or needed for a quorum.
        critical:
          type: boolean
          description: True if the cluster needs `node` for a quorum.
        moved:
          type: array
          items:
            $ref: '#/components/schemas/Transfer'
          description: The leadership transfers that succeeded, if others failed.
        failed:
          type: array
          items:
            type: object
            properties:
              shard:
                type: integer
              to:
                type: integer
              reason:
                type: string
            required: [shard, to, reason]
          description: The leadership transfers that failed.
      required: [type, title, status, detail]
      description: A problem document (RFC 9457).
    NewMembers:
      type: object
      additionalProperties: false
      properties:
        members:
          description: Entries of the form `ID@HOST:PORT`, as in `cluster.peers`.
          type: array
          minItems: 1
          items:
            type: string
            examples: ['4@node-4:7400']
      required: [members]
    Nothing:
      type: object
      additionalProperties: false
      description: An empty object.
    Incomplete:
      type: array
      items:
        type: integer
      description: The nodes that did not respond. Data that only they hold is missing.
    Readiness:
      type: object
      properties:
        ready:
          type: boolean
        checks:
          type: array
          items:
            $ref: '#/components/schemas/Check'
      required: [ready, checks]
    Check:
      type: object
      properties:
        name:
          type: string
        ok:
          type: boolean
        since:
          type: string
        reason:
          type: string
      required: [name, ok, since, reason]
    ShardRef:
      type: object
      properties:
        shard:
          type: integer
        leader:
          type: [integer, 'null']
        preferred_leader:
          type: [integer, 'null']
        term:
          type: integer
        voters:
          type: array
          items:
            type: integer
      required: [shard, leader, preferred_leader, term, voters]
    NodeRef:
      type: object
      properties:
        id:
          type: integer
        name:
          type: [string, 'null']
        address:
          type: [string, 'null']
        revision:
          type: string
          description: The commit that the node was built from.
        answers:
          type: boolean
          description: Whether the node responded to the status request.
        ready:
          type: boolean
        state:
          type: string
          enum: [ready, not_ready, idle, no_answer]
          description: '`idle` means that the node runs but does not participate in the cluster. Absent in earlier releases.'
        reason:
          type: string
          description: Why the node is idle or not ready; otherwise empty.
        replica:
          type: string
          description: The node's Raft ID. It initially equals the node ID, and changes when the disk is replaced.
        drain:
          anyOf:
            - $ref: '#/components/schemas/DrainStage'
            - type: 'null'
        version:
          type: [string, 'null']
        uptime_s:
          type: [integer, 'null']
        connections:
          type: [integer, 'null']
        shards_led:
          type: integer
        membership:
          type: string
          enum: [member, joins, leaves, removed]
          description: Absent in earlier releases.
        shards_voted_in:
          type: integer
          description: The number of shards in which the node is a voter, which shows the progress of a join. Absent in earlier releases.
        memory:
          anyOf:
            - $ref: '#/components/schemas/Memory'
            - type: 'null'
        disk:
          anyOf:
            - $ref: '#/components/schemas/Disk'
            - type: 'null'
      required:
        - id
        - name
        - address
        - answers
        - ready
        - reason
        - drain
        - version
        - uptime_s
        - connections
        - shards_led
        - memory
        - disk
    ClusterVersion:
      type: object
      description: The cluster version, which determines the log format. After it is raised, nodes cannot be rolled back to an earlier release.
      properties:
        active:
          type: integer
        next:
          type: [integer, 'null']
          description: The version that becomes active after all members have supported it for `cluster.upgrade_grace`; null if `active` is the newest.
        waits_for:
          type: array
          items:
            type: integer
          description: The members that are not known to support `next`.
      required: [active, next, waits_for]
    Cluster:
      type: object
      properties:
        name:
          type: string
        cluster_id:
          type: [string, 'null']
          description: A random ID that changes after a restore or recovery. Null until the data of a release without cluster IDs is migrated.
        history_conflicts:
          description: Peers whose data directory holds a different history than that of the responding node.
          type: array
          items:
            type: object
            properties:
              node:
                type: integer
              cluster_id:
                type: [string, 'null']
              detail:
                type: string
                description: A human-readable description of both histories.
            required: [node, cluster_id, detail]
        broken_links:
          description: Directions in which one running member cannot reach another.
          type: array
          items:
            type: object
            properties:
              from:
                type: integer
              to:
                type: integer
            required: [from, to]
        asked:
          type: integer
          description: The node that served the request.
        has_quorum:
          type: boolean
        failures_tolerated:
          type: integer
          description: How many more nodes can fail without an outage.
        critical_nodes:
          description: The available nodes that must not be stopped.
          type: array
          items:
            type: integer
        risks:
          description: Conditions under which a ready cluster may not survive a failure or a restart.
          type: array
          items:
            type: string
        differing_settings:
          description: Settings that should be the same on all nodes, and are not.
          type: array
          items:
            type: object
            properties:
              name:
                type: string
              values:
                description: Each value, with the nodes that have it.
                type: object
                additionalProperties:
                  type: array
                  items:
                    type: integer
            required: [name, values]
        history:
          description: The last replacement or removal of each node, oldest first.
          type: array
          items:
            type: object
            properties:
              at:
                type: string
              node:
                type: integer
              event:
                type: string
                enum: [began_again, removed]
                description: '`began_again` means that the node started with a new log, after a disk replacement, recovery or restore.'
            required: [at, node, event]
        version:
          $ref: '#/components/schemas/ClusterVersion'
        nodes:
          type: array
          items:
            $ref: '#/components/schemas/NodeRef'
        shards:
          type: array
          items:
            $ref: '#/components/schemas/ShardRef'
        sessions:
          type: integer
        sessions_disconnected:
          type: integer
        stored_subscriptions:
          type: integer
        retained_messages:
          type: integer
        retained_system_messages:
          type: integer
          description: The number of retained messages under `$SYS`.
        incomplete:
          $ref: '#/components/schemas/Incomplete'
      required:
        - name
        - history
        - asked
        - has_quorum
        - nodes
        - shards
        - sessions
        - sessions_disconnected
        - stored_subscriptions
        - retained_messages
        - incomplete
    Shard:
      type: object
      properties:
        shard:
          type: integer
        leader:
          type: [integer, 'null']
        preferred_leader:
          type: [integer, 'null']
        term:
          type: integer
        voters:
          type: array
          items:
            type: integer
        replicas:
          type: array
          items:
            type: object
            properties:
              node:
                type: integer
              applied_index:
                type: integer
              commit_index:
                type: integer
              first_log_index:
                type: integer
              lag_entries:
                type: object
                additionalProperties:
                  type: integer
              checked:
                description: The last comparison with the other replicas; null if there has been none since the node started.
                type: [object, 'null']
                properties:
                  index:
                    description: The log index of the comparison; 0 if the replica has not yet reached its first one.
                    type: integer
                  hash:
                    type: [string, 'null']
                  result:
                    type: string
                    enum: [same, different, missed, reading]
                    description: '`missed` means that the node could not hash its data at that index, and `reading` that it has not finished.'
                required: [index, hash, result]
            required: [node, checked, applied_index, commit_index, first_log_index, lag_entries]
      required: [shard, leader, preferred_leader, term, voters, replicas]
    Node:
      type: object
      properties:
        admin_port:
          type: integer
          description: The port of `admin.bind`.
        id:
          type: integer
        name:
          type: string
        address:
          type: [string, 'null']
        version:
          type: string
        revision:
          type: string
        uptime_s:
          type: integer
        life:
          type: [integer, 'null']
          description: The node's current incarnation, if it has one.
        ready:
          type: boolean
        has_lease:
          type: boolean
        settings:
          description: The settings that should be the same on all nodes.
          type: object
          additionalProperties:
            type: string
        group_members:
          description: Up to 1,000 of the node's members of shared subscriptions that have a clean session or are stalled, and fewer if their names are long.
          type: array
          items:
            $ref: '#/components/schemas/GroupMember'
        stalled_subscribers:
          description: Up to ten of the node's clients that have a backlog but have received nothing for 10 s, although their window is free or their input is paused.
          type: array
          items:
            type: string
        bridges:
          description: The bridges in the node's configuration.
          type: array
          items:
            $ref: '#/components/schemas/Bridge'
        sinks:
          description: The sinks in the node's configuration.
          type: array
          items:
            $ref: '#/components/schemas/Sink'
        slow_fsync_ms:
          description: The shortest recent fsync; present only while the disk is slow.
          type: integer
        links:
          description: The node's links to its peers.
          type: array
          items:
            type: object
            properties:
              node:
                type: integer
              round_trip_ms:
                type: [integer, 'null']
                description: The shortest recent heartbeat; null if the peer does not respond.
              connect_error:
                type: [string, 'null']
                description: Why a new connection fails, although the established ones work.
            required: [node]
        drain:
          $ref: '#/components/schemas/DrainStage'
        quorum_critical:
          type: [string, 'null']
          description: Why the cluster would lose its quorum without this node; null if it would not.
        checks:
          type: array
          items:
            $ref: '#/components/schemas/Check'
        shards:
          type: array
          items:
            allOf:
              - $ref: '#/components/schemas/ShardRef'
              - type: object
                properties:
                  applied_index:
                    type: integer
                  commit_index:
                    type: integer
                  first_log_index:
                    type: integer
                  lag_entries:
                    type: object
                    additionalProperties:
                      type: integer
                    description: The number of entries that each follower is behind. Empty unless the node is the leader.
                  checked:
                    type: [object, 'null']
                    description: The last comparison; null if there has been none. Absent in earlier releases.
                    properties:
                      index:
                        type: integer
                      hash:
                        type: [string, 'null']
                      is_final:
                        type: boolean
                        description: Whether the node has finished, with or without a hash.
                    required: [index, hash, is_final]
                required: [applied_index, commit_index, first_log_index, lag_entries]
        connections:
          type: integer
        packets_received:
          type: integer
        packets_sent:
          type: integer
        bytes_received:
          type: integer
        bytes_sent:
          type: integer
        messages_received:
          type: integer
          description: Absent in earlier releases.
        messages_sent:
          type: integer
          description: Absent in earlier releases.
        messages_dropped:
          type: integer
        losses:
          type: array
          description: The clients that lost the most messages, among those with a loss in the last five minutes.
          items:
            allOf:
              - $ref: '#/components/schemas/Losses'
              - type: object
                properties:
                  client_id:
                    type: string
                  user:
                    type: [string, 'null']
                required: [client_id, user]
        memory:
          $ref: '#/components/schemas/Memory'
        disk:
          anyOf:
            - $ref: '#/components/schemas/Disk'
            - type: 'null'
        certificates:
          type: array
          items:
            $ref: '#/components/schemas/Certificate'
      required:
        - id
        - name
        - address
        - version
        - revision
        - uptime_s
        - life
        - ready
        - has_lease
        - drain
        - quorum_critical
        - checks
        - shards
        - connections
        - packets_received
        - packets_sent
        - bytes_received
        - bytes_sent
        - messages_dropped
        - memory
        - disk
        - certificates
    Certificate:
      type: object
      properties:
        listener:
          type: string
          description: The name of the listener, or `cluster` for the cluster port.
        not_after:
          type: string
        expires_in_s:
          type: integer
          description: Negative if the certificate has expired.
        crls:
          type: array
          description: The CRLs for client certificates. Absent if the listener has none.
          items:
            type: object
            properties:
              issuer:
                type: string
              next_update:
                type: string
              expires_in_s:
                type: integer
                description: Zero or negative if the CRL has expired.
              lifetime_s:
                type: integer
                description: The length of the whole validity period.
            required: [issuer, next_update, expires_in_s, lifetime_s]
      required: [listener, not_after, expires_in_s]
    Session:
      type: object
      properties:
        expiry_interval_s:
          type: [integer, 'null']
          description: Null if the session never expires.
        expires_in_s:
          type: [integer, 'null']
        offline_s:
          type: [integer, 'null']
          description: The time since the client disconnected; null if it is connected or its session never expires.
        subscriptions:
          type: integer
        in_flight:
          type: integer
        queued:
          type: integer
        queued_bytes:
          type: integer
        awaiting_pubrel:
          type: integer
      required: [expiry_interval_s, expires_in_s, subscriptions, in_flight, queued, queued_bytes, awaiting_pubrel]
    Connection:
      type: object
      properties:
        address:
          type: string
        listener:
          type: string
        since:
          type: string
        protocol:
          type: string
        keep_alive_s:
          type: integer
        user:
          type: [string, 'null']
        bytes_received:
          type: integer
        bytes_sent:
          type: integer
        held_bytes:
          type: integer
      required: [address, listener, since, protocol, keep_alive_s, user, bytes_received, bytes_sent, held_bytes]
    Losses:
      type: object
      description: The lost messages of a client, as counted by the responding nodes since they started. Absent in earlier releases.
      properties:
        dropped:
          type: integer
          description: Messages to the client that were dropped.
        refused:
          type: integer
          description: Messages from the client that were rejected.
        last_reason:
          type: [string, 'null']
          description: The `reason` label of `holdfast_messages_dropped_total`.
        last_topic:
          type: [string, 'null']
          description: Truncated to 128 characters.
        last_at:
          type: [string, 'null']
      required: [dropped, refused, last_reason, last_topic, last_at]
    Client:
      type: object
      properties:
        client_id:
          type: string
        user:
          type: [string, 'null']
          description: The user that owns the session; null for a client without a username.
        connected:
          type: boolean
        node:
          type: [integer, 'null']
        shard:
          type: integer
        session:
          anyOf:
            - $ref: '#/components/schemas/Session'
            - type: 'null'
          description: Null if the session ends with its connection.
        connection:
          anyOf:
            - $ref: '#/components/schemas/Connection'
            - type: 'null'
        losses:
          $ref: '#/components/schemas/Losses'
      required: [client_id, user, connected, node, shard, session, connection]
    ClientAlone:
      allOf:
        - $ref: '#/components/schemas/Client'
        - type: object
          properties:
            incomplete:
              $ref: '#/components/schemas/Incomplete'
            last_end:
              description: The most recent disconnection; null if no node has a record of it.
              type: [object, 'null']
              properties:
                node:
                  type: integer
                at:
                  type: string
                  format: date-time
                reason:
                  type: string
              required: [node, at, reason]
          required: [incomplete, last_end]
    Delivery:
      type: object
      properties:
        position:
          type: integer
        state:
          type: string
          enum: [queued, awaiting_puback, awaiting_pubrec, awaiting_pubcomp]
        packet_id:
          type: [integer, 'null']
        qos:
          type: integer
        retain:
          type: boolean
        share:
          type: [string, 'null']
        topic:
          type: [string, 'null']
        payload_bytes:
          type: [integer, 'null']
        age_s:
          type: integer
          description: An estimate, at most the uptime of the responding node.
        preview:
          type: string
          description: The first 1 KiB of the payload as text. Absent for the `viewer` role.
      required: [position, state, packet_id, qos, retain, share, topic, payload_bytes]
    Subscription:
      type: object
      properties:
        client_id:
          type: string
        filter:
          type: string
        qos:
          type: integer
        no_local:
          type: boolean
        retain_as_published:
          type: boolean
        retain_handling:
          type: integer
        identifier:
          type: [integer, 'null']
        stored:
          type: boolean
          description: False if the subscription ends with its connection.
      required: [client_id, filter, qos, no_local, retain_as_published, retain_handling, identifier, stored]
    Retained:
      type: object
      properties:
        topic:
          type: string
        qos:
          type: integer
        payload_bytes:
          type: integer
        expires_in_s:
          type: [integer, 'null']
        version:
          type: [integer, 'null']
        shard:
          type: integer
      required: [topic, qos, payload_bytes, expires_in_s, version, shard]
    RetainedMessage:
      allOf:
        - $ref: '#/components/schemas/Retained'
        - type: object
          properties:
            payload:
              type: string
              description: Present if the payload is valid UTF-8. Otherwise `payload_base64` is present.
            payload_base64:
              type: string
            properties:
              type: object
              description: The MQTT 5.0 properties.
              properties:
                message_expiry_interval_s:
                  type: [integer, 'null']
                content_type:
                  type: [string, 'null']
                response_topic:
                  type: [string, 'null']
                correlation_data_base64:
                  type: [string, 'null']
                user_properties:
                  type: array
                  items:
                    type: array
                    items:
                      type: string
                    minItems: 2
                    maxItems: 2
              required: [message_expiry_interval_s, content_type, response_topic, correlation_data_base64, user_properties]
          required: [properties]
    Rate:
      type: object
      properties:
        messages_per_s:
          type: integer
          description: Over the last 5 to 10 seconds, rounded up.
        bytes_per_s:
          type: integer
          description: Payload bytes.
        messages_per_min:
          type: integer
          description: The same rate at a finer resolution.
        bytes_per_min:
          type: integer
      required: [messages_per_s, bytes_per_s, messages_per_min, bytes_per_min]
    ClientRate:
      type: object
      properties:
        client_id:
          type: string
        user:
          type: [string, 'null']
        address:
          type: string
        node:
          type: integer
        rate:
          $ref: '#/components/schemas/Rate'
      required: [client_id, user, address, node, rate]
    Consumer:
      type: object
      properties:
        client_id:
          type: string
        node:
          type: [integer, 'null']
          description: Null if the client is offline.
        is_persistent:
          type: boolean
        queued:
          type: integer
        queued_bytes:
          type: integer
        in_flight:
          type: integer
        oldest_age_s:
          type: [integer, 'null']
          description: An estimate.
      required: [client_id, node, is_persistent, queued, queued_bytes, in_flight, oldest_age_s]
    Refusal:
      type: object
      properties:
        at:
          type: string
          description: The time of the latest repetition.
        node:
          type: integer
        action:
          type: string
          enum: [connect, publish, subscribe, packet]
        client_id:
          type: [string, 'null']
        user:
          type: [string, 'null']
        address:
          type: string
        listener:
          type: string
        topic:
          type: [string, 'null']
        reason:
          type: string
          description: The label of the reason in the metrics.
        detail:
          type: string
          description: Names the ACL rule or the ban, if one has decided.
        count:
          type: integer
      required: [at, node, action, client_id, user, address, listener, topic, reason, detail, count]
    Ban:
      type: object
      properties:
        target:
          type: string
        reason:
          type: string
        by:
          type: string
          description: The name of the token that set the ban.
        created:
          type: string
        expires:
          type: [string, 'null']
        warning:
          type: string
          description: Why the ban probably matches less than intended.
      required: [target, reason, by, created, expires]
    Group:
      type: object
      properties:
        filter:
          type: string
        declared:
          type: [object, 'null']
          description: The limits of the group's queue. Null unless it is declared.
          properties:
            max_messages:
              type: [integer, 'null']
            max_bytes:
              type: [integer, 'null']
          required: [max_messages, max_bytes]
        messages:
          type: integer
          description: The messages that no member has acknowledged.
        oldest_age_s:
          type: [integer, 'null']
          description: The age of the oldest stored message, at most the uptime of the responding node.
        members:
          type: array
          description: Up to 100 members. Stalled ones come first, then those with the most messages.
          items:
            $ref: '#/components/schemas/GroupMember'
        members_connected:
          type: integer
        dead_letter_topic:
          type: string
          description: Absent unless the group is declared with one.
        max_deliveries:
          type: integer
          description: The failed deliveries after which a message goes to that topic.
      required: [filter, declared, messages, oldest_age_s, members, members_connected]
    GroupMember:
      type: object
      properties:
        group:
          type: string
        client_id:
          type: string
        state:
          type: string
          enum: [connected, stalled, offline]
        node:
          type: [integer, 'null']
        is_persistent:
          type: boolean
        messages:
          type: integer
          description: The messages of the group that it has not acknowledged.
      required: [group, client_id, state, node, is_persistent, messages]
    Bridge:
      type: object
      properties:
        name:
          type: string
        direction:
          type: string
          description: '`in` or `out`.'
        state:
          type: string
          enum: [connected, stalled, disconnected, inactive]
          description: A `stalled` bridge gets no response on an open connection. An `inactive` one is not running.
        state_age_s:
          type: integer
        node:
          type: [integer, 'null']
          description: The node that runs it.
        url:
          type: string
        backlog:
          type: [integer, 'null']
          description: The messages that wait in this cluster. Null for `in`, whose queue is at the remote broker.
        forwarded:
          type: integer
        dropped:
          type: integer
          description: The messages dropped by the bridge or by its full queue since the nodes started.
        last_error:
          type: [string, 'null']
      required: [name, direction, state, state_age_s, node, url, backlog, forwarded, dropped, last_error]
    Sink:
      type: object
      properties:
        name:
          type: string
        state:
          type: string
          enum: [connected, stalled, disconnected, inactive]
          description: The destination of a `stalled` sink responds with errors, and that of a `disconnected` one does not respond. An `inactive` sink is not running.
        state_age_s:
          type: integer
          description: The time since it has started to work, or to fail.
        node:
          type: [integer, 'null']
          description: The node that runs it.
        url:
          type: string
        backlog:
          type: integer
          description: The messages in its queue.
        backlog_bytes:
          type: integer
        queue_percent:
          type: integer
          description: How much of its nearest limit the queue uses.
        oldest_age_s:
          type: [integer, 'null']
        written:
          type: integer
          description: The messages that the destination has accepted since the nodes started.
        rejected:
          type: integer
          description: Those that have gone to the rejects table or the dead-letter topic.
        dropped:
          type: integer
          description: Those that have expired or exceeded a limit, lost QoS 0 messages, dead letters without a subscriber, and rows that the database has lost.
        last_error:
          type: [string, 'null']
        failing_position:
          type: [integer, 'null']
          description: The position of a message that has failed in a batch of its own, and may therefore be skipped.
        is_rejecting:
          type: boolean
          description: Whether the destination has rejected at least ten messages within five minutes.
        lost_rows:
          type: [object, 'null']
          description: The rows that the database was last found to have lost, within the last hour.
          properties:
            first_position:
              type: integer
            last_position:
              type: integer
          required: [first_position, last_position]
        is_removed:
          type: boolean
          description: Whether only its queue remains, because no responding node has the sink. Its `url` is then empty.
      required: [name, state, state_age_s, node, url, backlog, backlog_bytes, queue_percent, oldest_age_s, written, rejected, dropped, last_error]
    Alert:
      type: object
      properties:
        name:
          type: string
          enum:
            - acknowledgements_stalled
            - bridge_down
            - certificate_expires
            - crl_expires
            - delivery_stalled
            - disk_low
            - follower_lags
            - fsync_slow
            - history_conflict
            - job_failing
            - link_broken
            - link_slow
            - member_stalled
            - messages_lost
            - node_down
            - node_idle
            - node_not_ready
            - overload
            - queue_large
            - quorum_at_risk
            - quorum_critical
            - replicas_differ
            - settings_differ
            - shard_without_leader
            - sink_backlog
            - sink_down
            - sink_lost_rows
            - sink_rejecting
            - sink_removed
          description: |-
            - `acknowledgements_stalled`: the node's readiness check `progress` fails.
            - `certificate_expires`: a warning within 14 days of expiry, and critical within 2.
            - `crl_expires`: a warning in the last quarter of a CRL's lifetime, at most 14 days ahead, and critical for the last seventh of that period.
            - `delivery_stalled`: `detail` names a client that has a backlog but receives nothing, although its window is free or its input is paused.
            - `history_conflict`: the node's data directory holds a different history.
            - `messages_lost`: `detail` names the client.
            - `node_idle`: the node does not participate in the cluster.
            - `overload`: the node is low on memory or disk space.
            - `replicas_differ`: the replicas of a shard hold different data.
        severity:
          type: string
          enum: [warning, critical]
        node:
          type: [integer, 'null']
        detail:
          type: string
      required: [name, severity, node, detail]
    Role:
      type: string
      enum: [viewer, operator, admin]
    Transfer:
      type: object
      properties:
        shard:
          type: integer
        to:
          type: integer
      required: [shard, to]
    Memory:
      type: object
      properties:
        used_bytes:
          type: [integer, 'null']
          description: The resident set size of the process.
        available_bytes:
          type: [integer, 'null']
          description: The memory of the machine, or the cgroup limit if that is lower.
      required: [used_bytes, available_bytes]
    Disk:
      type: object
      description: The file system that holds the data directory.
      properties:
        free_bytes:
          type: integer
        total_bytes:
          type: integer
        limit_bytes:
          type: integer
          description: The value of `storage.min_free_disk`, if the node reports it.
      required: [free_bytes, total_bytes]
    DrainStage:
      type: string
      enum: [serving, announced, closed, leaving, drained]
      description: |-
        - `serving`: no drain is in progress.
        - `announced`: the node reports that it is not ready, but still accepts connections.
        - `closed`: it no longer accepts connections.
        - `leaving`: it is disconnecting its clients.
    SubscriptionPage:
      type: object
      properties:
        subscriptions:
          type: array
          items:
            $ref: '#/components/schemas/Subscription'
        incomplete:
          $ref: '#/components/schemas/Incomplete'
        next_cursor:
          type: string
          description: Absent on the last page.
      required: [subscriptions, incomplete]
    Event:
      type: object
      description: The `data` line of an event. The title of each alternative is the name in the `event` line.
      properties:
        at:
          type: string
          format: date-time
          description: Absent in `missed`.
      anyOf:
        - title: leader_changed
          type: object
          properties:
            shard:
              type: integer
            leader:
              type: [integer, 'null']
            term:
              type: integer
          required: [shard, leader, term]
        - title: node_up
          type: object
          properties:
            node:
              type: integer
            life:
              type: integer
              description: The node's incarnation.
          required: [node, life]
        - title: node_down
          type: object
          properties:
            node:
              type: integer
          required: [node]
        - title: quorum_changed
          type: object
          properties:
            has_quorum:
              type: boolean
          required: [has_quorum]
        - title: drain_changed
          type: object
          properties:
            stage:
              $ref: '#/components/schemas/DrainStage'
          required: [stage]
        - title: check_changed
          type: object
          properties:
            check:
              type: string
            ok:
              type: boolean
            reason:
              type: string
          required: [check, ok, reason]
        - title: client_taken_over
          type: object
          properties:
            client_id:
              type: string
            node:
              type: integer
          required: [client_id, node]
        - title: client_kicked
          type: object
          properties:
            client_id:
              type: string
            node:
              type: integer
          required: [client_id, node]
        - title: missed
          type: object
          properties:
            events:
              type: integer
              description: The number of events that the subscriber missed because it was too slow.
          required: [events]
