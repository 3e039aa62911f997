alpha:
  domain: red, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Endpoint web:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
beta:
  domain: red, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Endpoint web:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
gamma:
  domain: red, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Endpoint web:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
