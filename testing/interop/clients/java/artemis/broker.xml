<?xml version="1.0" encoding="UTF-8"?>
<!-- The configuration that src/Addresses.java expects. The driver imports it. -->
<configuration xmlns="urn:activemq">
  <core xmlns="urn:activemq:core">
    <acceptors>
      <acceptor name="all">tcp://127.0.0.1:0?protocols=CORE,AMQP,OPENWIRE;anycastPrefix=jms.queue.;multicastPrefix=jms.topic.</acceptor>
    </acceptors>
    <diverts>
      <divert name="to-audit">
        <address>events</address>
        <forwarding-address>audit</forwarding-address>
      </divert>
    </diverts>
    <address-settings>
      <address-setting match="#">
        <default-address-routing-type>ANYCAST</default-address-routing-type>
      </address-setting>
      <address-setting match="work">
        <dead-letter-address>dead</dead-letter-address>
        <max-delivery-attempts>1</max-delivery-attempts>
      </address-setting>
      <address-setting match="quotes">
        <expiry-address>late</expiry-address>
        <expiry-delay>1</expiry-delay>
      </address-setting>
      <address-setting match="prices">
        <last-value-queue>true</last-value-queue>
      </address-setting>
    </address-settings>
    <addresses>
      <address name="job"><anycast><queue name="jobs"/></anycast></address>
      <address name="parcel">
        <anycast>
          <queue name="small"><filter string="weight &lt; 10"/></queue>
          <queue name="large"><filter string="weight &gt;= 10"/></queue>
        </anycast>
      </address>
      <address name="news"><multicast><queue name="first"/><queue name="second"/></multicast></address>
      <address name="audit"><anycast><queue name="audit"/></anycast></address>
      <address name="work"><anycast><queue name="tasks"/></anycast></address>
      <address name="dead"><anycast><queue name="letters"/></anycast></address>
      <address name="late">
        <multicast><queue name="stale"><filter string="_AMQ_ORIG_ADDRESS = 'quotes'"/></queue></multicast>
      </address>
    </addresses>
  </core>
</configuration>
