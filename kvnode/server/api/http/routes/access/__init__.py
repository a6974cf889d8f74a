"""The routes under ``/v1/acl``, and the agent's own tokens.

======================  ==========================================================
``acl``                 tokens, policies and roles
``templated_policies``  policy templates
``login``               login, auth methods and binding rules
``login_diagnosis``     explains why logins succeed or fail
``oidc``                login through an OpenID Connect provider
``token_issuer``        builds the token of a login
``batch_writer``        stores concurrently created objects in one log entry
``agent_token``         ``/v1/agent/token``
======================  ==========================================================

They share ``acl_requests`` for parsing and ``acl_crud`` for operations.
"""
