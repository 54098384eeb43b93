<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>packhorse.testing</groupId>
  <artifactId>applications</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.activemq</groupId><artifactId>activemq-client</artifactId><version>6.3.1</version></dependency>
    <dependency><groupId>org.apache.artemis</groupId><artifactId>artemis-jakarta-client</artifactId><version>2.57.0</version></dependency>
    <dependency><groupId>org.springframework</groupId><artifactId>spring-jms</artifactId><version>6.2.19</version></dependency>
    <dependency><groupId>org.springframework</groupId><artifactId>spring-context</artifactId><version>6.2.19</version></dependency>
    <dependency><groupId>org.messaginghub</groupId><artifactId>pooled-jms</artifactId><version>3.1.9</version></dependency>
    <dependency><groupId>com.atomikos</groupId><artifactId>transactions-jta</artifactId><version>6.0.0</version><classifier>jakarta</classifier></dependency>
    <dependency><groupId>com.atomikos</groupId><artifactId>transactions-jms</artifactId><version>6.0.0</version><classifier>jakarta</classifier></dependency>
    <dependency>
      <groupId>org.jboss.narayana.jta</groupId><artifactId>narayana-jta</artifactId><version>7.3.4.Final</version>
      <exclusions><exclusion><groupId>org.infinispan</groupId><artifactId>*</artifactId></exclusion></exclusions>
    </dependency>
    <dependency><groupId>org.jboss.logging</groupId><artifactId>jboss-logging</artifactId><version>3.6.1.Final</version></dependency>
    <dependency><groupId>jakarta.transaction</groupId><artifactId>jakarta.transaction-api</artifactId><version>2.0.1</version></dependency>
    <dependency><groupId>jakarta.resource</groupId><artifactId>jakarta.resource-api</artifactId><version>2.1.0</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>2.0.17</version></dependency>
  </dependencies>
</project>
