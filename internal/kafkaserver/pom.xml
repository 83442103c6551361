<!-- The jars of a broker and its tools. scripts/servers sets kafka.version and kafka.home. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>idem</groupId>
  <artifactId>kafkaserver</artifactId>
  <version>1</version>
  <properties>
    <outputDirectory>${kafka.home}/libs</outputDirectory>
    <!-- Kafka 3.9 brings a second logger, which would take the place of slf4j-simple. -->
    <excludeArtifactIds>slf4j-reload4j</excludeArtifactIds>
  </properties>
  <build>
    <directory>${kafka.home}/target</directory>
  </build>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>${kafka.version}</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-tools</artifactId><version>${kafka.version}</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
  </dependencies>
</project>
