---
fabric_neutron_anchor: "{{ fabric_survey.anchors | first }}"
fabric_neutron_identity: "{{ fabric_neutron_directory }}/fabric.pem"
fabric_neutron_ml2_conf: "{{ fabric_neutron_directory }}/plugins/ml2/ml2_conf.ini"
